# Follows the tunnel process of a host that has just been upgraded from previous.deb, whose unit is previous.service.
# The container web runs on another host. The test defines the function confined.
. ./checks.sh
. ./lookups.sh
tunnel() { cut -d' ' -f1 /run/weft/device.pid; }
reaches_web() { soon docker exec client ping -c 1 -W 1 web; }
reload() { systemctl daemon-reload && systemctl restart weft; }
is_not() { [ -e /run/weft/device.pid ] && [ "$(tunnel)" != "$1" ]; }
has_ended() { ! grep -qs '^State:.[^Z]' "/proc/$1/status"; }
docker run -d --name client --network weft nginx

# replace COMMAND…: the command leads to a new tunnel process, which carries traffic.
replace() {
	local old
	old=$(tunnel)
	"$@"
	soon is_not "$old"
	soon has_ended "$old"
	reaches_web
}
stop_and_start() { weft stop && not ip link show weftwg && weft start; }

# The upgrade has kept the process. The command that status prints replaces it by a confined one.
old="process $(tunnel) still runs weft"
soon says "tunnel +$old" weft doctor --strict
replace $(says "Tunnel: $old" weft status | sed 's/.*: //')
confined
not says Tunnel: weft status

# No query is lost across a restart.
with_lookups systemctl restart weft
with_lookups weft set --dns-ttl 2

# A user's own unit may lack these capabilities, so that the router can neither signal that process nor confine a new
# one.
sed -E 's/ CAP_(SETUID|SETGID|KILL)//g' previous.service >/etc/systemd/system/weft.service
reload
confined
replace stop_and_start
says 'Tunnel: process [0-9]+ runs as root' weft status
says 'needs CAP_SETUID' cat /run/weft/device.log
rm /etc/systemd/system/weft.service

# The drop-in of SECURITY.md keeps the process root, and in the group of the router.
mkdir -p /etc/systemd/system/weft.service.d
printf '[Service]\nCapabilityBoundingSet=~CAP_SETUID CAP_SETGID\n' >/etc/systemd/system/weft.service.d/root.conf
reload
replace ip link delete weftwg
says 'runs as root' weft status
says '^Gid:\s+0\s' cat "/proc/$(tunnel)/status"
rm /etc/systemd/system/weft.service.d/root.conf
reload
replace stop_and_start
confined

# A rollback keeps the confined process, and the earlier router can end it.
kept=$(tunnel)
with_lookups apt install --yes --allow-downgrades ./previous.deb
not says Port53: weft status
[ "$(tunnel)" = "$kept" ]
reaches_web
replace stop_and_start
