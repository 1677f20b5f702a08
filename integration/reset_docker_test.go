package integration

import (
	"strings"
	"testing"

	"weft/internal/netlab"
)

// A host is reset while two Compose projects run. Followed in their order, its hints remove everything, and
// the driver answers whenever Docker needs it.
//
//weft:stage any-docker
func TestResetHintsWithRunningContainers(t *testing.T) {
	netlab.Require(t, "docker", "docker-compose", "busybox")
	host := newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, "host1")[0]
	do(t, host, "launch", "--no-port-mapping")
	h := guideHosts(t, "shop", host)[0]
	h.save(t, "compose.yaml", `
services: {web: {image: busybox, stop_signal: KILL, command: sleep 1d}}
networks: {default: {driver: weft, ipam: {driver: weft}}}`)
	// Compose 1, which comes with Docker 20.10, is not a plugin of the docker command.
	on(t, h, "docker-compose up -d; docker-compose -p staging up -d")

	said := on(t, h, "weft reset 2>&1")
	var hints []string
	for line := range strings.Lines(said) {
		if _, command, ok := strings.Cut(line, " run: "); ok && strings.HasPrefix(line, "weft: hint: ") {
			hints = append(hints, command)
		}
	}
	if len(hints) != 2 || !strings.Contains(said, "then remove the containers") {
		t.Fatalf("weft reset printed:\n%s", said)
	}

	runHint(t, host, hints[0])
	// Without a router, the next step would stall.
	do(t, host, "status")
	// One project takes its network with it, and the other leaves it to the hint.
	on(t, h, "docker-compose down; docker-compose -p staging rm --stop --force")
	said, err := outputOf(host, hints[1])
	if err != nil || !strings.HasSuffix(strings.TrimSpace(said), "nothing of weft is left on this host") {
		t.Errorf("%s returned %v:\n%s", hints[1], err, said)
	}
	if left := on(t, h, "docker network ls --quiet --filter driver=weft; docker ps --all --quiet"); left != "" {
		t.Errorf("networks or containers are left: %s", left)
	}
}
