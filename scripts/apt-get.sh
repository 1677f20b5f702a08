#!/usr/bin/env bash
# Runs apt-get with the given arguments, and waits while another process holds one of apt's locks. A fresh machine
# often runs its own updates. WEFT_APT_WAIT is the limit in seconds.
#
# apt's own DPkg::Lock::Timeout covers neither the package lists nor the archives, and waits silently with -qq.
set -euo pipefail
limit=${WEFT_APT_WAIT:-600}
if [[ ! $limit =~ ^[0-9]{1,6}$ ]]; then
	echo "WEFT_APT_WAIT must be a number of seconds, such as 600" >&2
	exit 2
fi
errors=$(mktemp)
trap 'rm -f "$errors"' EXIT

announced=
while true; do
	status=0
	LC_ALL=C apt-get "$@" 2>"$errors" || status=$?
	if [ $status = 0 ] || ! conflict=$(grep -m 1 '^E: Could not get lock' "$errors"); then
		cat "$errors" >&2
		exit $status
	fi
	if [ $SECONDS -ge "$limit" ]; then
		cat "$errors" >&2
		echo "apt is still locked after $limit s: try again when that process has finished, or raise WEFT_APT_WAIT" >&2
		exit $status
	fi
	if [ -z "$announced" ]; then
		echo "waiting up to $limit s for apt: ${conflict#E: }" >&2
		announced=1
	fi
	sleep 1
done
