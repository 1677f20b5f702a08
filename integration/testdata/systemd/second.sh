# After the reboot, the router was ready before Docker started, with the flags of the manual launch.
exec >&2
cat /run/found
grep keeper /run/found
grep trial.local /run/found
grep -x weft.sock /run/found # otherwise Docker would wait 15 s for each network
netstat -ltn | grep :7783
grep "not waiting for Docker" /var/weft.log

# Removing the package removes the tunnels.
dpkg --remove weft
if ip link show weftwg; then exit 1; fi

# The RPM package behaves the same. Its only unmet dependency is /bin/sh, which no RPM provides here.
if rpm --install /weft.rpm 2>/run/missing; then exit 1; fi
cat /run/missing
[ "$(grep 'is needed by' /run/missing | cut -d ' ' -f 1)" = "$(printf '\t/bin/sh')" ]
ln -s /usr/local/bin/systemctl /bin # where its scripts look
rpm --install --nodeps /weft.rpm
systemctl is-enabled weft
# The unit's sandbox also permits the userspace datapath.
modprobe tun
echo WEFT_DATAPATH=userspace >/etc/default/weft
systemctl start weft
weft status | grep keeper
weft status | grep userspace
old=$(systemctl show --value --property MainPID weft)
rpm --upgrade --nodeps --replacepkgs /weft.rpm
[ "$(systemctl is-active weft)" = active ]
[ "$(systemctl show --value --property MainPID weft)" != "$old" ]
rpm --erase weft
if ip link show weftwg; then exit 1; fi
if systemctl is-enabled weft; then exit 1; fi

# The archive is for all other distributions.
tar -C /usr/local -xzf /weft.tar.gz
systemctl enable weft
systemctl start weft
hash -r # the shell has cached the old binary's path
weft status | grep keeper
[ "$(readlink "/proc/$(systemctl show --value --property MainPID weft)/exe")" = /usr/local/bin/weft ]
