# The first boot. Time in this VM is virtual, so sleeping is free.
exec >&2
state() { systemctl is-active weft || true; }
process() { systemctl show --value --property MainPID weft; }

# The package enables the unit, which waits for a first launch.
dpkg --install /weft.deb
systemctl is-enabled weft
systemctl start weft
[ "$(state)" = inactive ]

# A launch that fails reports why, and is not retried.
nc -l -p 7783 &
taken=$!
until netstat -ltn | grep :7783; do sleep 1; done
if weft launch --port 7783 2>/run/said; then exit 1; fi
grep 7783 /run/said
[ "$(state)" = inactive ]
kill $taken
wait $taken || true

# The first launch is supervised. Its flags override the settings file, even after a crash.
mkdir -p /etc/default
printf '\357\273\277export WEFT_DNS_DOMAIN=trial.local\r\nWEFT_NICKNAME=other\r\n' >/etc/default/weft
weft launch --port 7783 --nickname keeper --fast-path 2>/run/said
grep 'created mesh' /run/said
old=$(process)
[ "$(cat /run/weft/weft.lock)" = "$old" ]
if weft launch; then exit 1; fi
kill -9 "$old"
until [ "$(state)" = active ] && [ "$(process)" != "$old" ]; do sleep 1; done
weft status | grep keeper
weft status | grep trial.local

# A masked unit is left alone, by the launch and by the package.
weft stop
systemctl mask weft
weft launch --resume
old=$(cat /run/weft/weft.lock)
dpkg --install /weft.deb
[ "$(cat /run/weft/weft.lock)" = "$old" ]
weft stop
dpkg --purge weft
dpkg --install /weft.deb
weft launch --resume
old=$(cat /run/weft/weft.lock)
systemctl unmask weft
systemctl enable weft

# An upgrade does not restart the router if policy forbids it, or if the unit runs another binary.
mkdir -p /usr/sbin
printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
dpkg --install /weft.deb 2>&1 | grep 'policy-rc.d forbids'
rm /usr/sbin/policy-rc.d
printf '[Service]\nExecStart=/usr/local/bin/weft launch --foreground --resume\n' >/etc/systemd/system/weft.service
dpkg --install /weft.deb 2>&1 | grep 'overrides the package'
rm /etc/systemd/system/weft.service
[ "$(cat /run/weft/weft.lock)" = "$old" ]

# Otherwise the upgrade makes the unit take over from a router that was launched without it.
[ "$(state)" = inactive ]
dpkg --install /weft.deb
weft status
[ "$(state)" = active ]

# The next upgrade restarts the unit.
old=$(process)
dpkg --install /weft.deb
[ "$(state)" = active ]
[ "$(process)" != "$old" ]

# The router works within the unit's sandbox: it can enter namespaces that are created later, and
# create one of its own.
unshare -n sleep 10000 &
sleep 1
weft attach pid:$!
weft detach pid:$!
touch /run/later
mount --bind /proc/$!/ns/net /run/later
weft attach netns:/run/later
weft expose
weft status | grep 'FastPath: active$' # on every interface
weft hide

# The router stays down after a stop.
weft stop
sleep 10
[ "$(state)" = inactive ]

# A port conflict fails the start, and the unit keeps retrying.
nc -l -p 7783 &
taken=$!
if systemctl start weft; then exit 1; fi
weft stop # ends the retries
[ "$(state)" = inactive ]
for _ in 1 2 3 4 5 6; do
	if systemctl start weft; then exit 1; fi
done
kill $taken
sleep 10
[ "$(state)" = active ]
