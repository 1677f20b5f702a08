package integration

import (
	"cmp"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
	"weft/router/statefile/statedb"
)

// hintCase is a situation in which weft advises a command. All scripts run in bash.
type hintCase struct {
	name    string
	setup   string   // creates the situation
	check   string   // prints the problem and the hint
	problem string   // precedes the command in that output
	start   string   // the beginning of the command
	end     string   // the prose that follows it, if commandIn cannot tell
	fill    []string // pairs of a placeholder in the command and its value
	then    string   // the steps that the hint describes in words
	fixed   string   // succeeds without printing the problem once it is gone; empty: check
}

// followHints runs the cases in order. Each starts from the state that the previous one left.
func followHints(t *testing.T, h *netlab.Host, cases ...hintCase) {
	t.Helper()
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			runHint(t, h, cmp.Or(c.setup, "true"))
			command := hintFor(t, h, c.check, c.problem, c.start)
			if c.end != "" {
				command, _, _ = strings.Cut(command, c.end)
			}
			runHint(t, h, strings.NewReplacer(c.fill...).Replace(command)+" && "+cmp.Or(c.then, "true"))
			eventually(t, 20*time.Second, "the problem is gone after "+command, func() error {
				if out, err := outputOf(h, cmp.Or(c.fixed, c.check)); err != nil ||
					strings.Contains(unwrapped(out), c.problem) {
					return fmt.Errorf("%v: %s", err, out)
				}
				return nil
			})
		})
	}
}

func TestHintsForStartingTheRouter(t *testing.T) {
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	const keptFlags = "weft status | grep saved-name"
	followHints(t, h,
		hintCase{
			name:    "nothing to start",
			check:   "weft start",
			problem: "has not been launched",
			start:   "weft launch",
			fixed:   "weft stop && weft start",
		},
		hintCase{
			name:    "nothing to resume",
			setup:   "weft reset",
			check:   "weft launch --resume",
			problem: "no mesh to resume",
			start:   "weft launch",
			fixed:   "weft stop && weft launch --resume",
		},
	)

	customize(t, h)
	followHints(t, h,
		hintCase{
			name:    "not running",
			setup:   "weft set --nickname saved-name && weft stop",
			check:   "weft status",
			problem: "router is not running",
			start:   "weft start",
			fixed:   keptFlags,
		},
		hintCase{
			name:    "no log",
			setup:   "weft stop && rm /run/weft/router.log*",
			check:   "weft logs",
			problem: "there is no log",
			start:   "weft start",
			fixed:   "weft logs && " + keptFlags,
		},
		hintCase{
			name:    "restored",
			setup:   "weft stop",
			check:   "weft restore " + stateFile,
			problem: "restored",
			start:   "weft start",
			fixed:   keptFlags,
		},
		hintCase{
			name:    "readable keys",
			setup:   "weft stop && chmod 644 /var/lib/weft/identity",
			check:   "weft launch --resume",
			problem: "other users can read",
			start:   "chmod",
		},
		hintCase{
			name:    "no proxy",
			setup:   "weft set --proxy=false --plugin=false",
			check:   "weft env",
			problem: "proxy is not running",
			start:   "weft set",
		},
		hintCase{
			name:    "lookup without DNS",
			setup:   "weft set --no-dns",
			check:   "weft dns-lookup web",
			problem: "without DNS",
			start:   "weft set",
			fixed:   "weft dns-args | grep dns",
		},
		hintCase{
			name:    "services without DNS",
			setup:   "weft set --no-dns",
			check:   "weft services",
			problem: "without DNS",
			start:   "weft set",
		},
		hintCase{
			name:    "port in use",
			setup:   "weft stop && (busybox nc -l -p 6784 >/dev/null 2>&1 &)",
			check:   "weft doctor",
			problem: "is in use by",
			start:   "weft set",
			fill:    []string{"VALUE", "127.0.0.1:6785"},
			then:    "weft launch --resume && busybox nc 127.0.0.1 6784 </dev/null",
			fixed:   "weft status --web | grep 6785",
		},
		hintCase{
			name: "the first host is an observer",
			setup: "weft reset --force && WEFT_PASSWORD=gravel-pigeon-orbit-47-lantern " +
				"weft launch --ipalloc-init observer " + h.Addr().String(),
			check:   "weft status",
			problem: "an observer cannot create a mesh",
			start:   "weft set",
			fixed:   "weft prime && weft status",
		},
	)

	customize(t, h)
	followHints(t, h,
		hintCase{
			name:    "internal command",
			setup:   "weft stop",
			check:   "weft router",
			problem: "internal command",
			start:   "hint: weft start",
			fill:    []string{"hint: ", ""},
			fixed:   "weft status",
		},
		hintCase{
			name:    "another datapath",
			setup:   "weft stop && weft set --datapath userspace && weft launch --resume && kill -9 $(cat /run/weft/weft.lock)",
			check:   "weft launch --datapath kernel",
			problem: "device was requested",
			start:   "weft stop",
			end:     "'",
			fixed:   "! ip link show weftwg",
		},
	)
}

// If the state file has a record that cannot be read, the router does not start, and the reset must work without it.
func TestHintsForUnreadableRecords(t *testing.T) {
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	for _, bucket := range []string{"attach", "expose", "clients"} {
		runHint(t, h, "weft stop && weft launch && weft stop")
		if err := h.Do(func() error {
			db, err := statedb.Open(stateFile)
			if err != nil {
				return err
			}
			defer db.Close()
			return db.Apply(bucket, map[string][]byte{"settings": []byte("{")}, nil)
		}); err != nil {
			t.Fatal(err)
		}

		followHints(t, h, hintCase{name: bucket, check: "weft launch", problem: "cannot read the", start: "weft reset"})
	}
}

func TestHintsForJoiningAndLeaving(t *testing.T) {
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	member, h := hs[0], hs[1]
	addr := member.Addr().String()
	const password = "WEFT_PASSWORD=crumpet-velocity-anchor-91-tundra "
	followHints(t, h, hintCase{
		name:    "the first host never comes",
		setup:   password + "weft launch " + addr,
		check:   "weft status",
		problem: "if that never happens",
		start:   "weft stop",
		then:    password + "weft launch",
		fixed:   "weft prime && weft status",
	})

	const membersPassword = "WEFT_PASSWORD=gravel-pigeon-orbit-47-lantern "
	runHint(t, member, membersPassword+"weft launch")
	customize(t, member)
	token := do(t, member, "token")
	if err := h.WriteFile("/run/token", []byte(token), 0o600); err != nil {
		t.Fatal(err)
	}
	const joined = "weft prime && weft status peers | grep host1"
	const ownID = "weft report -f '{{.Router.ID}}'"
	const rejoin = "weft launch --token-file /run/token"
	followHints(t, h,
		hintCase{
			name:    "token of another mesh",
			check:   "weft connect " + token,
			problem: "but this host is in mesh",
			start:   "weft reset",
			end:     ",",
			then:    rejoin,
			fixed:   joined,
		},
		hintCase{
			name:    "evicting itself",
			check:   "weft evict host2",
			problem: "cannot evict itself",
			start:   "weft reset",
			fixed:   "! ip link show weft",
		},
		hintCase{
			name:    "no secret",
			check:   "weft launch " + addr,
			problem: "requires its secret",
			start:   "--token-file -",
			fill:    []string{"--", "weft launch " + addr + " </run/token --"},
			fixed:   joined,
		},
		hintCase{
			name:    "removing itself",
			check:   "weft rmpeer $(" + ownID + ")",
			problem: "cannot remove itself",
			start:   "weft reset",
			fixed:   "! ip link show weft",
		},
		hintCase{
			name:    "token as password",
			check:   "weft launch --password-file /run/token",
			problem: "given as the password",
			start:   "--token-file",
			fill:    []string{"--", "weft launch --", "FILE", "/run/token"},
			fixed:   joined,
		},
		hintCase{
			name:    "the listed host is wrong",
			setup:   "weft reset && " + membersPassword + "weft launch 127.0.0.1:9",
			check:   "weft doctor",
			problem: "not in a mesh yet",
			start:   "weft connect",
			fill:    []string{"HOST", addr},
			fixed:   joined,
		},
	)

	customize(t, h)
	followHints(t, h,
		hintCase{
			name:    "already running",
			check:   "weft launch --foreground " + addr,
			problem: "already running",
			start:   "weft connect",
			fill:    []string{"PEER", addr},
			fixed:   "weft status targets | grep " + addr,
		},
		hintCase{
			name:    "running with other peers",
			setup:   "weft forget " + addr,
			check:   "weft launch --resume " + addr,
			problem: "its peers do not include",
			start:   "weft connect",
		},
	)

	// These hints are printed on one host, and run on the other.
	waitPeers(t, hs...)
	id := said(t, h, ownID)
	runHint(t, h, hintFor(t, member, "weft rmpeer "+id, "is alive", "weft reset"))
	stopsReporting(t, member, "weft status ipam", id)

	invitation := do(t, member, "token", "--uses", "1")
	runHint(t, h, "weft launch "+invitation+" && weft prime && weft reset")
	invite := hintFor(t, h, "weft launch "+invitation, "usage limit", "weft token")
	runHint(t, h, "weft launch "+said(t, member, invite)+" && "+joined)

	followHints(t, member, hintCase{
		name:    "too many invitations",
		setup:   "for i in $(seq 100); do weft token --expires 1h || break; done",
		check:   "weft token --expires 1h",
		problem: "open invitations",
		start:   "weft token",
	})
}

func TestHintsForWorkloads(t *testing.T) {
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	runHint(t, h, "weft launch --node")
	customize(t, h)
	const dirs = " --bin-dir /run/cni/bin --conf-dir /run/cni/conf"
	const examine = "weft doctor --cni-bin-dir /run/cni/bin --cni-conf-dir /run/cni/conf"
	followHints(t, h,
		hintCase{
			name:    "outdated CNI plugin",
			setup:   "weft cni install --subnet 10.34.0.0/24" + dirs + " && echo >>/run/cni/bin/weft",
			check:   examine,
			problem: "another build",
			start:   "weft cni install",
			fixed:   examine + " && grep 10.34.0.0/24 /run/cni/conf/10-weft.conflist",
		},
		hintCase{
			name:    "corrupt CNI configuration",
			setup:   "echo { >/run/cni/conf/10-weft.conflist",
			check:   examine,
			problem: "invalid JSON",
			start:   "weft cni install",
		},
	)

	runHint(t, h, "weft reset && weft launch")
	customize(t, h)
	followHints(t, h,
		hintCase{
			name:    "client configuration lost",
			check:   "weft client add lost --endpoint 192.0.2.1 >/dev/full",
			problem: "configuration is lost",
			start:   "weft client rm",
			end:     ",",
			then:    "weft client add lost --endpoint 192.0.2.1",
			fixed:   "weft client rm lost",
		},
		hintCase{
			name: "gateway moved",
			setup: "weft set --advertise-address 192.0.2.1 && " +
				"weft client add guest --network 10.35.0.0/24 --expires 8h && " +
				"weft set --advertise-address 192.0.2.2",
			check:   "weft status",
			problem: "no longer has",
			start:   "weft client rm",
			fill:    []string{"> ", "> /run/"},
			fixed:   "weft status && grep 192.0.2.2 /run/guest.conf && grep 'Address = 10.35.0.' /run/guest.conf",
		},
	)

	pod, err := h.Workload("pod")
	if err != nil {
		t.Fatal(err)
	}
	do(t, h, "stop")
	runHint(t, h, commandIn(string(podCall(pod).run(t, h, "ADD").raw), "weft start"))
	podCall(pod).expect(t, h, "ADD", 0)

	hintFor(t, h, "weft doctor", "node mode is off", "despite access rules")
	followHints(t, h, hintCase{
		name:    "CNI without node mode",
		check:   "weft doctor",
		problem: "node mode is off",
		start:   "weft set",
		fixed:   "weft doctor | grep 'routes its workloads'",
	})
}

// lostDocker leaves a router whose --docker-api does not exist. A running router refuses that change.
const lostDocker = "weft stop && weft set --docker-api unix:///run/none && weft launch --resume"

//weft:stage any-docker
func TestHintsForDockerContainers(t *testing.T) {
	netlab.Require(t, "root", "docker", "busybox", "curl")
	h := catalogHosts(t, newLab(t), "host1")[0]
	customize(t, h)
	run := func(name, flags string) string {
		return "docker run -d --stop-timeout 0 --name " + name + " " + flags + " busybox sleep 1000"
	}
	const traefik = " --label traefik.enable=true --label traefik.http.services.s.loadbalancer.server.port=80"
	const release = "curl -sS -X DELETE --unix-socket /run/weft/weft.sock " +
		"http://weft/ip/$(docker inspect -f '{{.Id}}' plain)"
	const dnsArgs = "$(weft dns-args)"
	unnamed := strings.Repeat("x", 70) // too long for a DNS label

	followHints(t, h,
		hintCase{
			name:    "stopped",
			setup:   run("plain", "") + " && docker stop plain",
			check:   "weft attach plain",
			problem: "is not running",
			start:   "docker start",
		},
		hintCase{
			name:    "released through the API",
			check:   release,
			problem: "cannot be released",
			start:   "weft detach",
			end:     `"`,
			fixed:   "weft ps >/run/ps && ! grep $(docker ps -qf name=plain) /run/ps",
		},
		hintCase{
			name:    "another DNS server",
			check:   "weft attach plain",
			problem: "cannot resolve mesh names",
			start:   dnsArgs,
			fill:    []string{dnsArgs, "docker rm -f plain && " + run("plain", dnsArgs)},
			fixed:   "weft attach plain && docker exec plain ping -c1 -W1 plain.weft.local",
		},
		hintCase{
			name:    "lookups fail",
			setup:   run("deaf", "") + " && weft attach deaf",
			check:   "weft doctor deaf",
			problem: "cannot resolve mesh names",
			start:   dnsArgs,
			fill:    []string{dnsArgs, "docker rm -f deaf && " + run("deaf", dnsArgs)},
			then:    "weft attach deaf",
			fixed:   "weft doctor deaf | grep 'it resolves'",
		},
		hintCase{
			name:    "name before attach",
			setup:   run("early", ""),
			check:   "weft dns-add early -h bird.weft.local",
			problem: "is not attached",
			start:   "weft attach",
		},
		hintCase{
			name:    "invalid name",
			setup:   run(unnamed, ""),
			check:   "weft attach " + unnamed,
			problem: "has no DNS name",
			start:   "weft dns-add",
			fill:    []string{"NAME", "short"},
			fixed:   "weft dns-lookup short | grep ^10",
		},
		hintCase{
			name:    "Traefik labels without a name",
			setup:   run("anon", traefik) + " && weft attach --without-dns anon",
			check:   "weft status",
			problem: "it has no DNS name",
			start:   "weft dns-add",
			fill:    []string{"NAME", "anon"},
		},
		hintCase{
			name: "sidecar of an unnamed container",
			setup: run("owner", "") + " && weft attach --without-dns owner && " +
				run("side", "--network container:owner"+traefik),
			check:   "weft status",
			problem: "which has no DNS name",
			start:   "weft dns-add",
			fill:    []string{"NAME", "owner"},
		},
		hintCase{
			name: "sidecar of an earlier run",
			setup: run("app", "--network weft") + " && " + run("proxy", "--network container:app"+traefik) +
				" && docker restart app",
			check:   "weft status",
			problem: "an earlier run of app",
			start:   "docker restart",
		},
		hintCase{
			name:    "shared namespace restarted",
			setup:   "docker rm -f proxy && " + run("helper", "--network container:app") + " && docker restart app",
			check:   "weft doctor helper",
			problem: "lost its network",
			start:   "docker restart",
			fixed:   "weft doctor helper | grep 'helper is running'",
		},
		hintCase{
			name:    "malformed rules",
			setup:   run("db", "--network weft --label weft.allow=app:port"),
			check:   "weft status",
			problem: "is malformed",
			start:   "weft attach",
			fill:    []string{"RULES", "app:80"},
		},
		hintCase{
			name:    "no rule matches",
			setup:   "docker exec db httpd -p 81",
			check:   "weft doctor app db:81",
			problem: "no rule matches",
			start:   "weft attach",
			fill:    []string{"--allow", "--allow app:80,app:81 db"},
		},
		hintCase{
			name:    "network name taken",
			setup:   "docker network create weft-10.36.0.0-24",
			check:   "eval $(weft env) && " + run("cidr", "-e WEFT_CIDR=net:10.36.0.0/24"),
			problem: "another network called",
			start:   "docker network rm",
			end:     ")",
		},
		hintCase{
			name:    "another IPAM driver",
			check:   "docker network create -d weft shop",
			problem: "other IPAM drivers",
			start:   "--ipam-driver",
			fill:    []string{"--", "docker network create -d weft shop --"},
			fixed:   "docker network inspect shop",
		},
		hintCase{
			name:    "Docker's socket is elsewhere",
			setup:   lostDocker,
			check:   "weft attach plain",
			problem: "Docker is not responding",
			start:   "weft set",
			fill:    []string{"PATH", "run/docker.sock"},
		},
		hintCase{
			name:    "doctor cannot reach Docker",
			setup:   lostDocker,
			check:   "weft doctor",
			problem: "Docker is not responding",
			start:   "weft set",
			fill:    []string{"PATH", "run/docker.sock"},
			fixed:   "weft doctor | grep 'Docker is responding'",
		},
	)
}

func TestHintForClosedIptables(t *testing.T) {
	netlab.Require(t, "iptables")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	sh(t, hs[1], "iptables -A INPUT -p tcp -j ACCEPT; iptables -A INPUT ! -i eth0 -j ACCEPT; iptables -P INPUT DROP")
	launchMesh(t, hs, "--no-port-mapping")
	customize(t, hs[1])
	runHint(t, hs[1], hintFor(t, hs[0], "weft doctor host2", "may drop packets to UDP port", "iptables -I"))
	stopsReporting(t, hs[0], "weft doctor host2", "may drop packets to UDP port")
	waitPeers(t, hs...)
}

func TestStopAndResetKillHungRouter(t *testing.T) {
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "stop", "reset")
	var commands []func() error
	for _, h := range hs {
		do(t, h, "launch", "--no-port-mapping")
		if err := syscall.Kill(routerPID(t, h), syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		commands = append(commands, func() error {
			if out, err := outputOf(h, "weft "+h.Name()); err != nil || !strings.Contains(out, "so it was killed") {
				return fmt.Errorf("weft %s: %v\n%s", h.Name(), err, out)
			}
			return nil
		})
	}

	if err := concurrently(commands); err != nil {
		t.Fatal(err)
	}

	for _, h := range hs {
		nothingRuns(t, h)
		do(t, h, "launch", "--no-port-mapping")
	}
}
