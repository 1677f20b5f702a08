# The hints that call systemd, or that only a supervised launch prints.
. /hints/follow.sh
supervised() { [ "$(cat /run/weft/weft.lock)" = "$(systemctl show --value --property MainPID weft)" ]; }

weft launch
follow 'weft launch 127.0.0.1:9' 'already running here' 'weft connect [0-9.:]+'
weft status targets | grep 127.0.0.1:9
weft forget 127.0.0.1:9
follow 'weft launch --dns-ttl 9' 'already running here' 'weft set --dns-ttl=9'
supervised

weft stop
follow 'weft doctor' 'the router was stopped' 'systemctl start weft'
supervised

# The program is upgraded under a running router.
mv /usr/bin/weft /hints/weft
cp /hints/weft.old /usr/bin/weft
systemctl restart weft
mv /hints/weft /usr/bin/weft
follow 'weft doctor' 'the installed binary is' 'systemctl restart weft'
supervised

# The unit is upgraded too, but systemd still has the old one, which forbids the socket for multicast.
unit=/etc/systemd/system/weft.service
cp $unit /hints/unit
sed -i 's/ AF_PACKET$//' $unit
systemctl daemon-reload
cp /hints/unit $unit
systemctl restart weft || true
follow 'weft status' 'socket for multicast' 'systemctl daemon-reload && systemctl restart weft'
supervised

weft stop
weft launch --docker-api unix:///run/docker.sock
follow 'weft doctor' 'Docker is not responding' 'systemctl start docker' 'weft doctor | grep "Docker is responding"'
