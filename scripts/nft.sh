#!/usr/bin/env bash
# Prints a directory for the PATH, whose nft is that of a Debian root which debian.sh has built.
set -euo pipefail
root=/var/cache/weft-test/debian/${1:?usage: $0 bookworm|trixie}
if [ ! -e "$root.packages" ]; then
	echo "the Debian root $1 is missing: run make deps-test-system" >&2
	exit 1
fi

# The root's own loader and libraries run it, because this machine's may be older. A chroot would hide the tests' files.
loader=$(echo "$root"/usr/lib/*-linux-gnu*/ld-linux*.so.*)
libraries=${loader%/*}
dir=$(cd "$(dirname "$0")/.." && pwd)/bin/nft-$1
mkdir -p "$dir"
cat >"$dir/nft" <<END
#!/bin/sh
XTABLES_LIBDIR=$libraries/xtables exec $loader --library-path $libraries $root/usr/sbin/nft "\$@"
END
chmod +x "$dir/nft"
echo "$dir"
