# How the package, the unit and `weft launch` work together, from the installation to the first reboot.
. ./checks.sh
occupy_port() {
	systemd-run --unit occupier busybox httpd -f -p 7783
	soon says :7783 ss -ltn
}

# The package enables the unit, which waits for a first launch.
says 'run: weft launch' dpkg --install weft.deb
systemctl is-enabled weft
systemctl start weft
[ "$(state)" = dead ]
says 'has not been launched' not weft start
[ "$(state)" = dead ]

# A launch that fails reports why, and is not retried.
occupy_port
says 7783 not weft launch --port 7783
[ "$(state)" = dead ]
systemctl stop occupier

# With a settings file, the installation starts nothing, and says what does.
dpkg --purge weft
printf '\357\273\277export WEFT_DNS_DOMAIN=trial.local\r\nWEFT_NICKNAME=other\r\n' >/etc/default/weft
says 'next boot.*systemctl start weft' dpkg --install weft.deb
[ "$(state)" = dead ]
[ ! -e /var/lib/weft ]

# The first launch is supervised. Its flags override the settings file, even after a crash.
says 'created mesh' weft launch --port 7783 --nickname keeper
old=$(process)
[ "$(cat /run/weft/weft.lock)" = "$old" ]
not weft launch
kill -9 "$old"
# The PID is read first: until systemd notices the crash, the state is still that of the old process.
restarted() { [ "$(process)" != "$old" ] && [ "$(state)" = running ]; }
soon restarted
says keeper weft status
says trial.local weft status

# weft start undoes weft stop: the router has its settings, and is supervised again. Repeating it changes nothing.
weft stop
weft start
old=$(process)
[ "$(state)" = running ]
[ "$(cat /run/weft/weft.lock)" = "$old" ]
says keeper weft status
says trial.local weft status
weft start
[ "$(process)" = "$old" ]

# A masked unit is left alone, by the launch and by the package.
weft stop
systemctl mask weft
weft launch --resume
old=$(cat /run/weft/weft.lock)
says 'weft.service is masked' dpkg --install weft.deb
[ "$(cat /run/weft/weft.lock)" = "$old" ]
dpkg --remove weft
dpkg --install weft.deb
says masked not systemctl is-enabled weft
weft launch --resume
old=$(cat /run/weft/weft.lock)
systemctl unmask weft
systemctl enable weft

# An upgrade does not restart the router if its settings file is bad, if policy forbids it, or if the unit runs another
# binary.
echo WEFT_MTU=abc >>/etc/default/weft
says '/etc/default/weft: line 3' dpkg --install weft.deb
sed -i /WEFT_MTU/d /etc/default/weft
printf '#!/bin/sh\nexit 101\n' | install /dev/stdin /usr/sbin/policy-rc.d
says 'policy-rc.d forbids' dpkg --install weft.deb
rm /usr/sbin/policy-rc.d
printf '[Service]\nExecStart=/usr/local/bin/weft launch --foreground --resume\n' >/etc/systemd/system/weft.service
says 'overrides the package' dpkg --install weft.deb
rm /etc/systemd/system/weft.service
[ "$(cat /run/weft/weft.lock)" = "$old" ]

# Otherwise the upgrade makes the unit take over from a router that was launched without it.
[ "$(state)" = dead ]
dpkg --install weft.deb
[ "$(state)" = running ]
weft status

# The router stays down after a stop.
weft stop
[ "$(state)" = dead ]

# A port conflict fails the start, and the unit keeps retrying beyond systemd's default limit.
occupy_port
not systemctl start weft
weft stop # ends the retries
[ "$(state)" = dead ]
for _ in 1 2 3 4 5 6; do not systemctl start weft; done
systemctl stop occupier
soon says running state
docker run -d --name web --restart always --network weft nginx

# One edit closes the metrics port, and has a typo. Doctor names its line, and the host then reboots.
printf 'WEFT_METRICS_ADDR=\nWEFT_DNS_DOMAIN=trial..local\n' >>/etc/default/weft
says '/etc/default/weft: line 4' not weft doctor
