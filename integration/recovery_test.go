package integration

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// A restored state file lacks a newer network, whose containers Docker then fails to start at boot. weft starts none of
// them, but names those with a restart policy. Their rules are those from after the backup.
//
//weft:stage any-docker
func TestContainersDownAfterRestore(t *testing.T) {
	netlab.Require(t, "root", "docker", "busybox")
	h := withNetwork(t, newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, "host1"))[0]
	customize(t, h)
	do(t, h, "stop")
	sh(t, h, "tar -C /var/lib -czf /run/backup weft")
	do(t, h, "launch", "--resume")

	createNetwork(t, h, "shop")
	for _, name := range []string{"db", "job", "paused"} {
		serveOn(t, h, "shop", name)
	}
	docker(t, h, "update", "--restart", "always", "db")
	docker(t, h, "update", "--restart", "unless-stopped", "paused")
	docker(t, h, "stop", "paused")
	do(t, h, "attach", "--allow", "api:80", "db")

	if err := h.StopDocker(); err != nil {
		t.Fatal(err)
	}
	do(t, h, "stop")
	sh(t, h, `
tar -C /var/lib -xzf /run/backup --exclude weft/keyring --exclude weft/access-rules.json --exclude weft/recovery.json --exclude weft/homes.json --exclude weft/events.jsonl
tar -C /var/lib -xzf /run/backup --skip-old-files`)
	do(t, h, "launch", "--resume")
	do(t, h, "prime", "--alone")
	if err := h.StartDocker(); err != nil {
		t.Fatal(err)
	}

	const problem = "container db is down despite its restart policy"
	if status := says(t, h, 30*time.Second, []string{"status"}, problem, "docker start db"); strings.Count(status, "is down") != 1 {
		t.Errorf("status names a container that Docker has not tried to start:\n%s", status)
	}
	if running := docker(t, h, "ps", "-q"); running != "" {
		t.Fatalf("containers are running: %s", running)
	}

	followHint(t, h, "weft doctor", problem, "docker start")
	docker(t, h, "start", "job")
	explains(t, h, "job.shop", "db.shop:80", false, "is denied: no rule matches")
	explains(t, h, "db.shop", "job.shop:80", true, "has no access rules")
}

// After a reboot with a damaged state file, Docker's containers return with their static addresses and their rules.
//
//weft:stage any-docker
func TestStaticAddressesAfterDamagedState(t *testing.T) {
	netlab.Require(t, "root", "docker", "busybox", "nft")
	lab := newLab(t)
	h := withNetwork(t, newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1"))[0]
	join(t, newHosts(t, lab, netlab.HostOptions{}, "peer")[0], do(t, h, "token"))
	const static = "10.32.7.1" // the first that weft would allocate
	createNetwork(t, h, "--subnet", "10.32.7.0/24", "shop")
	flags := []string{"run", "-d", "--restart", "always", "--stop-timeout", "0", "--network", "shop", "--name"}
	docker(t, h, append(flags, "db", "--ip", static, "busybox", "sleep", "1d")...)
	docker(t, h, append(flags, "web", "busybox", "sleep", "1d")...)
	do(t, h, "attach", "--allow", "web:80", "db")
	awaitScript(t, h, "cd /var/lib/weft && test -s recovery.json && grep "+static+" docker-networks.json")

	cutPowerAndDamageState(t, h)
	do(t, h, "launch", "--resume")
	if err := h.StartDocker(); err != nil {
		t.Fatal(err)
	}
	explains(t, h, "web.shop", static+":80", true, "is allowed by the rule web:80")
	explains(t, h, "web.shop", "db.shop:81", false, "is denied: no rule matches")
	leavesBroken(h, "mesh", "the state file was damaged")
}

// A host that has lost its state file allocates nothing while its only peer has missed its last grant.
func TestRecoveryFromAStalePeer(t *testing.T) {
	netlab.Require(t, "root", "busybox")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "donor", "recipient", "stale")
	donor, recipient, stale := hs[0], hs[1], hs[2]
	do(t, donor, "launch", "--no-port-mapping")
	for _, h := range hs[1:] {
		do(t, h, "launch", "--no-port-mapping", "--ipalloc-init", "observer", do(t, donor, "token"))
	}
	waitPeers(t, hs...)

	do(t, stale, "stop")
	theirs := attachWorkload(t, recipient, "theirs")
	awaitScript(t, donor, "grep lastGrant /var/lib/weft/recovery.json")
	do(t, recipient, "stop")
	do(t, donor, "stop")
	sh(t, donor, damageStateFile)

	do(t, stale, "launch", "--resume")
	// The second start finds a state file.
	for range 2 {
		do(t, donor, "launch", "--resume")
		says(t, donor, 30*time.Second, []string{"status"}, "waiting to hear from another host", "the last grant, to", "(recipient)")
		killRouter(t, donor)
	}

	do(t, donor, "launch", "--resume")
	do(t, recipient, "launch", "--resume")
	do(t, donor, "prime")
	attachWorkload(t, donor, "ours").eventuallyPings(t, theirs.addr, 1)
}

// Docker tries each container only once at boot, so the driver must be ready for every packaging of Docker.
func TestUnitStartsBeforeDocker(t *testing.T) {
	unit, err := os.ReadFile("../packaging/weft.service")
	if err != nil {
		t.Fatal(err)
	}
	before := strings.Fields(strings.TrimPrefix(regexp.MustCompile(`(?m)^Before=.*`).FindString(string(unit)), "Before="))
	for _, service := range []string{"docker.service", "snap.docker.dockerd.service", "podman-restart.service", "nomad.service"} {
		if !slices.Contains(before, service) {
			t.Errorf("the unit is ordered before %q, but not before %s", before, service)
		}
	}
}
