# After launch.sh and a reboot: what the packages do when they are removed from a member.
. ./checks.sh

# The router has the flags of the manual launch, the valid line of the edit, and the last good domain.
not says :6782 ss -ltn
says keeper weft status
says trial.local weft status
says :7783 ss -ltn
docker exec web true
docker rm -f web
sed -i '3,$d' /etc/default/weft
identity=$(sha256sum /var/lib/weft/identity)

# needrestart, whose configuration is Perl, skips this unit and no other.
[ "$(perl -e 'do "/etc/needrestart/conf.d/weft.conf";
	while (($unit, $restart) = each %{$nrconf{override_rc}}) { print grep(/$unit/, @ARGV), "=$restart" }
	' weft.service ssh.service)" = weft.service=0 ]

# A removal takes the tunnels down and says what remains. A new installation resumes from there.
says 'still a member.*/var/lib/weft' dpkg --remove weft
not ip link show weftwg
says 'systemctl start weft' dpkg --install weft.deb
systemctl is-enabled weft
systemctl start weft
sha256sum --check <<<"$identity"

# A launch warns only while the unit is disabled.
systemctl disable weft
weft stop
warning=$(says 'will not start at boot' weft launch --resume)
${warning##*run: }
weft stop
not says 'will not start at boot' weft launch --resume
[ "$(state)" = running ]

# A purge keeps the state of a router that it could not stop, and that of another installation.
printf '#!/bin/sh\nexit 101\n' | install /dev/stdin /usr/sbin/policy-rc.d
says 'kept, because a router is still running' dpkg --purge weft
rm /usr/sbin/policy-rc.d
dpkg --install weft.deb
cp /usr/bin/weft /usr/local/bin/
says 'kept for /usr/local/bin/weft' dpkg --purge weft
rm /usr/local/bin/weft
sha256sum --check <<<"$identity"

# The RPM package behaves the same. Its only unmet dependency is /bin/sh, which no RPM provides here.
[ "$(rpm --install weft.rpm 2>&1 | awk '/is needed by/ { print $1 }')" = /bin/sh ]
# Its preset enables the unit on a distribution that disables all others, unless the administrator's preset disables it.
echo 'disable *' | install -D /dev/stdin /usr/lib/systemd/system-preset/99-default-disable.preset
echo 'disable weft.service' | install -D /dev/stdin /etc/systemd/system-preset/10-weft.preset
rpm --install --nodeps weft.rpm
[ "$(systemctl is-enabled weft)" = disabled ]
rpm --erase weft
rm /etc/systemd/system-preset/10-weft.preset
rpm --install --nodeps weft.rpm
systemctl is-enabled weft
systemctl start weft
says keeper weft status
old=$(process)
rpm --upgrade --nodeps --replacepkgs weft.rpm
[ "$(state)" = running ]
[ "$(process)" != "$old" ]
says 'still a member' rpm --erase weft
not ip link show weftwg
[ ! -L /etc/systemd/system/multi-user.target.wants/weft.service ]

# While a machine image is built, systemd does not run, and the package enables the unit anyway.
unshare --mount sh -ec 'mount -t tmpfs tmpfs /run; dpkg --install weft.deb'
systemctl daemon-reload
systemctl is-enabled weft

# Without systemd, a removal stops the router, unless that is forbidden or the router has another root directory.
without_systemd() { unshare --mount sh -ec 'mount -t tmpfs tmpfs /run/systemd; "$@"' - "$@"; }
without_systemd weft launch --resume
says 'not stopped: .* this root directory' without_systemd sh -ec 'mount -t tmpfs tmpfs /mnt
	for dir in /bin /dev /lib* /proc /run /usr /var; do mkdir /mnt$dir; mount --rbind $dir /mnt$dir; done
	chroot /mnt /var/lib/dpkg/info/weft.prerm remove'
printf '#!/bin/sh\nexit 101\n' | install /dev/stdin /usr/sbin/policy-rc.d
says 'not stopped: policy-rc.d forbids' without_systemd /var/lib/dpkg/info/weft.prerm remove
rm /usr/sbin/policy-rc.d
says keeper weft status
weft expose
without_systemd dpkg --remove weft
not ip link show weftwg
[ -z "$(ip route show proto 87 type unreachable)" ]
[ ! -e /run/weft/weft.lock ]

# Otherwise a purge deletes the keys, but not the user's settings.
says "deleting this host's keys" dpkg --purge weft
[ ! -e /var/lib/weft ]
[ ! -e /etc/needrestart/conf.d/weft.conf ]
[ ! -L /etc/systemd/system/multi-user.target.wants/weft.service ]
[ -e /etc/default/weft ]
