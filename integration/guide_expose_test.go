package integration

import (
	"slices"
	"testing"

	"weft/dev/debianlab"
	"weft/dev/testenv"
	"weft/internal/netlab"
)

const proxyWorks = "soon fetches '" + nginxPage + "' 127.0.0.1:8000"

// followExposeGuide replays docs/expose.md, and leaves Debian's nginx running on host2. It returns the command that
// adds the guide's drop-in.
func followExposeGuide(t *testing.T, hs []*debianlab.Host) (addDropIn string) {
	t.Helper()
	const page = "docs/expose.md"
	launchPair(t, hs)
	if !slices.Contains(follow(t, hs, transcript(section(t, page, ""))), nginxPage) {
		t.Fatal("the guide shows no output to check")
	}

	boot := section(t, page, "Start a service at boot")
	site := quoted(t, boot, firstBlock)
	if err := hs[1].WriteFile(quoted(t, site, "# (.*)"), []byte(site), 0o644); err != nil {
		t.Fatal(err)
	}
	runSteps(t, hs[1], "systemctl enable --now nginx", proxyWorks)
	return quoted(t, boot, "`(systemctl edit .*?)`") + " --stdin <<'END'\n" + quoted(t, boot, "(?s)```ini\n(.*?)```") + "END"
}

// TestGuideExpose follows the guide with Debian's nginx, through a reboot of its host and of all hosts. It ends with
// the recipe for hosts that refuse --dns.
//
//weft:stage quick-start
func TestGuideExpose(t *testing.T) {
	testenv.Long(t)
	hs := installedHosts(t, debianlab.Debian13Full, 2)
	h := hs[1]
	addDropIn := followExposeGuide(t, hs)
	on(t, hs[0], `docker network create -d weft --ipam-driver weft blog
		docker run -d --restart always --network blog --network-alias web nginx`)

	// The stock unit gives up if it starts before the router, which it usually does at boot.
	runSteps(t, h, "weft stop; not systemctl restart nginx; weft launch --resume; systemctl is-failed nginx")
	on(t, h, addDropIn)
	reboot(t, h)
	runSteps(t, h, proxyWorks)
	reboot(t, hs...)
	runSteps(t, h, proxyWorks, "other_names_work", "soon weft doctor")

	recipe := quoted(t, section(t, "docs/reference/dns.md", "Other hosts"), firstBlock)
	if err := h.WriteFile("/etc/systemd/resolved.conf", []byte(recipe), 0o644); err != nil {
		t.Fatal(err)
	}
	runSteps(t, h, `systemctl restart systemd-resolved
		says 'also queries 169.254.53.1' weft expose --dns
		weft hide --dns
		count() { getent hosts web.weft.internal | wc -l; }
		soon says ^2 count
		getent hosts gateway.lan`)
}

// TestGuideExposeInVM reboots nginx's host on Debian's own kernel, with udev and kernel WireGuard.
//
//weft:stage quick-start
func TestGuideExposeInVM(t *testing.T) {
	testenv.Long(t)
	hs := hostAndVM(t, debianlab.Debian13Full)
	for _, h := range hs {
		on(t, h, "dpkg --install weft_*.deb")
	}

	on(t, hs[1], followExposeGuide(t, hs))
	reboot(t, hs[1])
	runSteps(t, hs[1], proxyWorks, "other_names_work", `says '"Datapath": *"kernel"' weft report`)
	t.Log(on(t, hs[1], "journalctl --boot --unit weft --unit nginx --grep 'Start|resolve'"))
}

// TestGuideExposedDockerPorts checks what the guide says about the ports that Docker publishes on an exposed host.
//
//weft:stage quick-start any-docker
func TestGuideExposedDockerPorts(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "docker", "busybox")
	lab := newLab(t)
	exposed := guideHosts(t, "ports", newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1")...)[0]
	hs := []*netlab.Host{exposed.Host, newHosts(t, lab, netlab.HostOptions{}, "host2")[0]}
	launchMesh(t, hs)
	waitPeers(t, hs...)
	addr := on(t, exposed, "weft expose")

	const server = " --stop-timeout 0 busybox sh -c 'echo hello >/index.html; exec httpd -f -h /'"
	on(t, exposed, "docker run -d -p 8001:80 --network weft --name shared"+server)
	on(t, exposed, "docker run -d -p 8002:80"+server)
	answers(t, hs[1], "^hello$", httpGet(exposed.Addr().String()+":8001")...)

	for _, h := range hs {
		client := attachWorkload(t, h, "client-"+h.Name())
		answers(t, client, "^hello$", httpGet("shared")...)
		answers(t, client, "^hello$", httpGet(addr+":8002")...)
		holds(t, "the port of a server on the same network", denied(client, addr+":8001"))
	}
}
