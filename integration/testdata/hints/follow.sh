# hint CHECK PROBLEM PATTERN: waits until the command CHECK prints PROBLEM, and prints what then matches PATTERN.
hint() {
	for _ in $(seq 60); do
		(eval "$1") 2>&1 | tr -s ' \n' ' ' >/run/output
		if sed -n "s/.*$2//p" /run/output | grep -oE "$3" >/run/hint; then
			head -n 1 /run/hint
			return
		fi
		sleep 1
	done
	cat /run/output >&2
	return 1
}

# succeeds CHECK PROBLEM: waits until CHECK succeeds without printing PROBLEM.
succeeds() {
	for _ in $(seq 60); do
		if (eval "$1") >/run/output 2>&1 && ! grep -q "$2" /run/output; then return; fi
		sleep 1
	done
	cat /run/output >&2
	return 1
}

# follow CHECK PROBLEM PATTERN [FIXED]: runs the advised command, and waits until FIXED, or else CHECK, succeeds.
follow() {
	command=$(hint "$1" "$2" "$3")
	echo "following the hint for '$2': $command"
	eval "$command"
	succeeds "${4:-$1}" "$2"
}
