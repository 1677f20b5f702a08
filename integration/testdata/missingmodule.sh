# The script of TestMissingModule's virtual machine.
set -eu
export WEFT_NO_PORT_MAPPING=true
. /follow.sh
ip=/usr/local/bin/ip # busybox's has no netns

fail() {
	echo "FAILED: $*"
	tail -n 20 /run/weft/router.log
	exit 1
}

# without MODULE: the kernel loads every other module on demand.
without() {
	printf '#!/bin/sh\ncase "$*" in *%s*) exit 1 ;; esac\nexec modprobe "$@"\n' "$1" >/modprobe
	chmod +x /modprobe
	echo /modprobe >/proc/sys/kernel/modprobe
}

# names TEXT COMMAND...: the command must fail within 25 s, which is less than one nftables timeout, and print TEXT.
names() {
	text=$1
	shift
	status=0
	timeout -s KILL 25 "$@" >/run/said 2>&1 || status=$?
	cat /run/said
	[ $status = 1 ] || fail "$* exits with $status"
	tr -s ' \n' ' ' </run/said | grep -q "$text" || fail "$* does not say '$text'"
}

is_up() { $ip -o link show "$1" | grep -q '[<,]UP[,>]'; }
pings() { $ip netns exec "$1" ping -c 1 -W 3 "$2" >/dev/null 2>&1; }

end_router() {
	pid=$(cat /run/weft/weft.lock)
	kill "$pid"
	while [ -e "/proc/$pid/exe" ]; do sleep 1; done
}

echo "== a kernel without nftables"
without nfnetlink-subsys-10
names 'lacks the module nf_tables' weft doctor
names 'lacks the module nf_tables' weft launch
[ ! -e /sys/class/net/weft ] || fail "a refused launch has created the bridge"
weft reset

echo "== a kernel that cannot load nft_meta_bridge"
without nft-expr-7-meta
names 'lacks the module nft_meta_bridge' weft doctor
for attempt in 1 2 3 4 5 6 7 8 9 10; do # the check has loaded it, and its scratch namespace ends in the background
	rmmod nft_reject_inet && break
	sleep 1
done

echo "== a resume that finds chains in place continues"
without nft-expr-1-reject
/old/weft launch
end_router
nft 'add table inet weft; add chain inet weft earlier'
weft launch --resume >/run/said 2>&1 || fail "the resume is refused: $(cat /run/said)"
grep 'warning: .*lacks the module nft_reject_inet' /run/said || fail "the resume does not warn: $(cat /run/said)"
names 'lacks the module nft_reject_inet' weft doctor

echo "== a refused host can be reset"
end_router
nft delete table inet weft
weft reset --force
[ ! -e /sys/class/net/weft ] || fail "the reset has left the bridge"

echo "== release 0.6.0 runs unfiltered without nft_reject_inet"
/old/weft launch
$ip netns add web
$ip netns add db
$ip netns add stranger
web=$(/old/weft attach netns:/run/netns/web)
db=$(/old/weft attach --allow api:5432 netns:/run/netns/db)
/old/weft attach netns:/run/netns/stranger
is_up weft && is_up weftwg && pings stranger "$db" || fail "release 0.6.0 does not carry denied traffic"

echo "== the upgrade is refused, and lowers the links"
end_router
names 'lacks the module nft_reject_inet' weft launch --resume
! is_up weft || fail "the bridge is up"
! is_up weftwg || fail "the tunnel is up"
! pings stranger "$db" || fail "a stranger reaches db"

echo "== the host recovers with the module"
follow 'weft launch --resume' 'lacks the module' 'modprobe [a-z_]+'
succeeds "pings stranger $web" FAILED
is_up weft && is_up weftwg || fail "a link is still down"
! pings stranger "$db" || fail "a stranger reaches db after the recovery"

echo "== without nft_compat, only a chain that drops is a problem"
without nft-expr-match
nft 'add table ip filter; add chain ip filter FORWARD { type filter hook forward priority 0; policy accept; }'
! weft doctor 2>&1 | grep 'accept rules' || fail "doctor reports a chain that accepts everything"
nft 'add chain ip filter FORWARD { policy drop; }'
follow 'weft doctor' 'write accept rules' 'modprobe -a [a-z_ ]+' 'weft doctor; nft list chain ip filter FORWARD | grep weft'

echo "== a resume continues if the kernel check cannot run"
end_router
nft flush ruleset # with its chains in place, a resume needs no check
echo 0 >/proc/sys/user/max_net_namespaces
weft launch --resume 2>&1 | grep 'cannot check whether the kernel' || fail "the launch does not warn"
pings stranger "$web" || fail "web is unreachable"
