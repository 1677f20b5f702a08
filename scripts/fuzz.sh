#!/usr/bin/env bash
# Runs every fuzz target in the module for a number of inputs (2000x) or a duration (10m). A failing input is
# written to the package's testdata/fuzz. Each package is compiled once, and two targets run at a time.
#
# `make fuzz` uses a count by default: when a duration expires, Go may report the worker that it has just stopped as a
# failure ("context deadline exceeded").
set -euo pipefail
amount=${1:-2000x}
export CI= # a fuzz worker needs no root
# Coverage guidance takes minutes to compile, and does not help a run of a few thousand inputs.
led=-fuzz=Fuzz
case $amount in *x) led= ;; esac
root=$PWD
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

for dir in $(find . -name '*_test.go' -exec grep -lE '^func Fuzz' {} + | sed 's|^\./||' | xargs -n1 dirname | sort -u); do
	bin=$work/$(echo "$dir" | tr / _).test
	go test -c -vet off -ldflags '-s -w' $led -o "$bin" "./$dir"
	for f in $(grep -hoE '^func Fuzz[A-Za-z0-9_]*' "$dir"/*_test.go | sed 's/^func //' | sort -u); do
		echo "$dir $f $bin"
	done
done >"$work/targets"

one() {
	read -r dir f bin <<<"$1"
	cd "$root/$dir"
	if ! "$bin" -test.run '^$' -test.fuzz "^$f\$" -test.fuzztime "$amount" -test.fuzzminimizetime 50x -test.parallel 1 \
		-test.fuzzcachedir "$work/cache" >"$work/$f.log" 2>&1; then
		echo "FAIL $dir $f"
		cat "$work/$f.log"
		exit 255
	fi
	echo "fuzz $dir $f: $(grep -oE 'execs: [0-9]+' "$work/$f.log" | tail -n 1)"
}
export -f one
export root work amount
xargs -P 2 -d '\n' -n 1 bash -c 'one "$1"' _ <"$work/targets"
