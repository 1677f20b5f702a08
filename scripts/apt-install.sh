#!/usr/bin/env bash
# Installs Debian packages for the tests, and leaves the machine's services as they are: it starts and enables none,
# and refuses to upgrade one that is enabled. The tests start their own servers.
set -euo pipefail
apt_get=$(dirname "$0")/apt-get.sh
install=(install --yes --no-install-recommends --no-upgrade --no-remove "$@")
root=${DPKG_ROOT:-} # set by this script's test

# service_links lists the links that enable the services and timers of systemd and of System V init.
service_links() { find "$root"/etc/systemd/{system,user} "$root"/etc/rc?.d -type l 2>/dev/null | sort || true; }

# Wait for dpkg's lock now, because the policy below would also stop the machine's own updates from restarting services.
"$apt_get" check -qq
links=$(service_links)

# A new package can require a later version of an installed one, as dnsutils does of bind9.
plan=$(LC_ALL=C "$apt_get" --simulate "${install[@]}")
for package in $(sed -nE 's/^Inst ([^ ]+) \[.*/\1/p' <<<"$plan"); do
	services=$(dpkg-query --listfiles "$package" | sed -nE 's,.*/systemd/system(/[^/]+\.service)$,\1,p')
	if [ -n "$services" ] && grep -qF "$services" <<<"$links"; then
		echo "installing $* would upgrade $package, whose service is enabled: upgrade it yourself, and try again" >&2
		exit 1
	fi
done

# The policy keeps services from starting. Debian has no such switch for enabling them, so the new links are deleted,
# which the packages remember at their next upgrade.
policy=$root/usr/sbin/policy-rc.d
temporary=()
trap 'comm -13 <(echo "$links") <(service_links) | xargs -rd "\n" rm; rm -f "${temporary[@]}"' EXIT
if [ ! -e "$policy" ]; then
	temporary=("$policy")
	printf '#!/bin/sh\nexit 101\n' >"$policy"
	chmod +x "$policy"
fi

DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 "$apt_get" -qq "${install[@]}" >/dev/null
