# Functions for the scripts that run on whole hosts.
exec >&2

# state prints the unit's state: running, dead, or auto-restart while it waits to retry.
state() { systemctl show --value --property SubState weft; }
process() { systemctl show --value --property MainPID weft; }
not() { if "$@"; then return 1; fi; }

# says PATTERN COMMAND…: the command succeeds, and its output matches.
says() {
	local said
	said=$("${@:2}" 2>&1) || { echo "$said" && return 1; }
	grep -E -- "$1" <<<"$said" || { echo "$said" && return 1; }
}

# soon COMMAND…: the command succeeds within 1,000 attempts. The limit only catches a hang.
soon() {
	local - attempt
	set +x
	for attempt in $(seq 999); do
		if "$@" &>/dev/null; then return; fi
		sleep 0.3
	done
	"$@"
}
