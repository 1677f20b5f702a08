package integration

import (
	"errors"
	"net"
	"net/smtp"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

const (
	postfixDir  = "/var/cache/weft-test/postfix" // see scripts/deps.sh
	mailHeading = "Run a mail server at home"
)

// postfixImage is a script that builds the guide's image from Debian's package. As in many images, Postfix trusts
// private addresses. Its second listener, on port 2525, expects no PROXY header.
const postfixImage = `cp -a ` + postfixDir + ` ../image && cd ../image
libraries=$(ldd usr/lib/postfix/{*.so,sbin/smtp*} | awk '$(NF-1) ~ /^\// { print $(NF-1) }' | sort -u)
cp --parents -L $libraries .
mkdir -p bin dev var/mail
cp "$(command -v busybox)" bin/
chroot . /bin/busybox --install -s /bin
printf '%s::/:/bin/sh\n' root:x:0:0 postfix:x:100:100 alice:x:1000:1000 nobody:x:65534:65534 >etc/passwd
printf '%s:\n' root:x:0 postfix:x:100 postdrop:x:101 >etc/group
echo 'smtp 25/tcp' >etc/services
cp usr/share/postfix/main.cf.debian etc/postfix/main.cf
cp usr/share/postfix/master.cf.dist etc/postfix/master.cf
echo '2525 inet n - n - - smtpd' >>etc/postfix/master.cf
chroot . /bin/sh -ec "
	postconf myhostname=mail.example.com mydestination=example.com mynetworks=127.0.0.0/8,10.0.0.0/8 \
		inet_protocols=all alias_maps= maillog_file=/var/log/mail.log
	postconf -F '*/*/chroot=n'
	chown postfix /var/lib/postfix
	chgrp postdrop /usr/sbin/postdrop /usr/sbin/postqueue
	chmod g+s /usr/sbin/postdrop /usr/sbin/postqueue
	mkdir -p /var/log"
tar --numeric-owner -c . | docker import - example/postfix`

// TestGuideMail follows the mail example of docs/home-server.md with Debian's Postfix behind a symmetric NAT.
//
//weft:stage quick-start any-docker
func TestGuideMail(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "docker", "dig", "dnsmasq", "ldd", postfixDir+"/usr/sbin/postfix")
	l := newRentedLab(t)
	l.serveNames(t)
	startMailSink(t, l.internet)
	const rentedIPv6, strangerIPv6 = "2001:db8::7", "2001:db8::10"
	const enableIPv6 = "sysctl -qw net.ipv6.conf.eth0.disable_ipv6=0; "
	on(t, l.rented, enableIPv6+"ip addr add "+rentedIPv6+"/64 dev eth0 nodad")
	on(t, l.internet, enableIPv6+"ip addr add "+strangerIPv6+"/64 dev eth0 nodad")

	// The home server has a working resolver, so that a query outside the tunnel would be counted.
	on(t, l.home, "echo nameserver "+strangerAddr+" >/etc/resolv.conf")
	if err := errors.Join(l.rented.StartDocker(), l.home.StartDocker()); err != nil {
		t.Fatal(err)
	}
	hs := guideHosts(t, "mail", l.rented, l.home)
	rented, home := hs[0], hs[1]
	on(t, home, postfixImage)

	// Only the DNS server differs from the page.
	const page = "docs/home-server.md"
	example := section(t, page, mailHeading)
	example = strings.ReplaceAll(example, quoted(t, example, `dns: \[(.*?)\]`), strangerAddr)
	home.save(t, "compose.yaml", quoted(t, example, firstBlock))
	follow(t, hs, transcript(section(t, page, "Create the mesh")+example))
	const inContainer = "docker compose exec -T smtp "
	logs := func(pattern string) {
		t.Helper()
		answers(t, home, pattern, "sh", "-c", inContainer+"cat /var/log/mail.log")
	}
	logs("daemon started")

	// Postfix sees the real client, so it accepts only mail for its own domain.
	for server, client := range map[string]string{rentedPublicAddr: strangerAddr, rentedIPv6: strangerIPv6} {
		server = net.JoinHostPort(server, "25")
		eventually(t, time.Minute, "Postfix accepts mail at "+server, func() error {
			return submitMail(l.internet, client, server, "alice@example.com")
		})
		logs(`client=\S+\[` + client + `\]`)

		err := submitMail(l.internet, client, server, "bob@example.org")
		if err == nil || !strings.Contains(err.Error(), "Relay access denied") {
			t.Errorf("relaying at %s: %v, want a refusal", server, err)
		}
	}
	logs("delivered to mailbox")

	// Mail leaves from the rented address.
	send := func(to string) { on(t, home, "echo Hello | "+inContainer+"sendmail "+to) }
	arrives := func(to string) {
		t.Helper()
		answers(t, l.internet, "^X-Client-Addr: "+rentedPublicAddr+"\n", "sh", "-c",
			"grep -rl "+to+" "+mailSinkDir+" | xargs cat")
	}
	send("carol@example.org")
	arrives("carol@example.org")

	// Without the PROXY protocol, a stranger still does not pass for a private address.
	on(t, rented, "weft expose --publish 2525:smtp.mail:2525")
	err := submitMail(l.internet, strangerAddr, rentedPublicAddr+":2525", "bob@example.org")
	if err == nil || !strings.Contains(err.Error(), "Relay access denied") {
		t.Errorf("relaying without the PROXY protocol: %v, want a refusal", err)
	}

	// While the rented server is off, mail neither bounces nor leaves from home.
	rented.powerOff(t, l.Lab, l.internet)
	send("dave@example.org")
	logs("to=<dave@example.org>.* status=deferred")

	rented.powerOn(t, l.Lab, l.internet)
	answers(t, home, rentedPublicAddr, "sh", "-c", inContainer+"nc -w 2 "+strangerAddr+" 80")
	on(t, home, inContainer+"postqueue -f")
	arrives("dave@example.org")
	if l.usedHomeUplink(t) {
		t.Error("the home server has sent packets outside the tunnel")
	}
}

// mailSinkDir has a file for each message that startMailSink's server has received. Its first line names the client.
const mailSinkDir = "/run/sink"

// startMailSink starts Postfix's test server at strangerAddr.
func startMailSink(t *testing.T, h *netlab.Host) {
	t.Helper()
	on(t, h, "install -d -o nobody "+mailSinkDir)
	_, err := h.Start("smtp-sink", "env", "LD_LIBRARY_PATH="+postfixDir+"/usr/lib/postfix",
		postfixDir+"/usr/sbin/smtp-sink", "-u", "nobody", "-d", mailSinkDir+"/", strangerAddr+":25", "10")
	if err != nil {
		t.Fatal(err)
	}
}

// submitMail sends an empty message from one of a host's addresses.
func submitMail(from doer, source, server, recipient string) error {
	return from.Do(func() error {
		dialer := net.Dialer{
			LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)},
			Deadline:  time.Now().Add(30 * time.Second),
		}
		conn, err := dialer.Dial("tcp", server)
		if err != nil {
			return err
		}
		defer conn.Close()
		conn.SetDeadline(dialer.Deadline)

		client, err := smtp.NewClient(conn, "mail.example.com")
		if err != nil {
			return err
		}
		if err := errors.Join(client.Mail("stranger@example.org"), client.Rcpt(recipient)); err != nil {
			return err
		}

		body, err := client.Data()
		if err != nil {
			return err
		}
		return body.Close()
	})
}
