# Functions for the tests of an exposed host. See exposedHosts for its mesh.
. ./checks.sh

# fetches PAGE NAME: the host gets that page from a name or address.
fetches() { says "^$1\$" curl -sS -m 9 "$2"; }
names_work() { fetches shop db.weft.internal; }

# Docker copies the second file into containers.
resolver_files() { grep -hv '^#' /etc/resolv.conf /run/systemd/resolve/resolv.conf; }
other_names_work() { resolvectl flush-caches && getent hosts gateway.lan && resolver_files | diff - resolver.before; }
names_are_gone() {
	resolvectl status | not grep -e 169.254.53 -e '~weft' && not getent hosts db.weft.internal && other_names_work
}

# crash returns once the router's process is gone.
crash() {
	local pid
	pid=$(process)
	[ "$pid" != 0 ]
	kill -KILL "$pid"
	soon not test -e "/proc/$pid"
}
running() { [ "$(state)" = running ] && weft status >/dev/null; }

# override SETTING… changes the unit until the next call.
override() {
	printf '%s\n' '[Service]' "$@" | install -D -m 644 /dev/stdin /run/systemd/system/weft.service.d/test.conf
	systemctl daemon-reload
}

# break_router makes every start of the router fail, until repair_router.
break_router() {
	override ExecStart= 'ExecStart=/usr/bin/weft launch --foreground --resume --mtu wrong'
	crash
}
repair_router() { override; }

# held N: systemd holds N descriptors for the unit.
held() { [ "$(systemctl show --value --property NFileDescriptorStore weft)" = "$1" ]; }
reaches() { ping -c 1 -w 2 "$1"; }
closed() { held 0 && not ip link show wefthost && not reaches "$1"; }

# fake_resolvectl COMMAND runs a command before each resolvectl, until real_resolvectl.
fake_resolvectl() {
	printf '%s\n' '#!/bin/sh' "$1" 'exec /usr/bin/resolvectl "$@"' | install /dev/stdin /usr/local/bin/resolvectl
}
real_resolvectl() {
	rm /usr/local/bin/resolvectl
	hash -r
}
