package integration

import (
	"slices"
	"strings"
	"testing"

	"weft/dev/debianlab"
	"weft/dev/testenv"
)

// TestGuideRoutineJobs follows the manual through a reboot for a kernel update, a staging project, a contractor's
// access, an auditor's question and a change of the range.
//
//weft:stage quick-start
func TestGuideRoutineJobs(t *testing.T) {
	testenv.Long(t)
	hs := installedHosts(t, debianlab.Debian13, 2)
	host1 := hs[0]
	launchPair(t, hs)
	steps := func(page, heading string) []transcriptStep { return transcript(section(t, page, heading)) }

	t.Run("kernel update", func(t *testing.T) {
		for _, h := range hs {
			on(t, h, `docker network create -d weft --ipam-driver weft shop
				docker run -d --restart always --network shop --name web --stop-signal KILL nginx`)
		}
		guide := steps("docs/operations.md", "Reboot for a kernel update")
		at := slices.IndexFunc(guide, func(s transcriptStep) bool { return s.command == "reboot" })
		follow(t, hs, guide[:at])

		reboot(t, host1)
		passes(t, host1, guide[at+1].command)
		for _, h := range hs {
			answers(t, h, nginxPage, "curl", "-fsS", "http://127.0.0.1:8080")
			on(t, h, "weft hide --publish 8080")
		}
		for _, h := range hs {
			on(t, h, "docker rm -f web; docker network rm shop")
		}
	})

	t.Run("staging", func(t *testing.T) {
		compose := quoted(t, section(t, deployPage, "Start the service"), firstBlock)
		if err := host1.WriteFile("/root/compose.yaml", []byte(compose), 0o644); err != nil {
			t.Fatal(err)
		}
		on(t, host1, webImages+"\nsed -i s/web:1/web:2/ compose.yaml")
		follow(t, hs, steps(deployPage, "Run staging beside production"))

		address := on(t, host1, "weft containers | awk '/^prod-web-1/ {print $4}'")
		answers(t, host1, "Address: "+address+"$", "docker", "exec", "monitor",
			"nslookup", "-type=a", "tasks.web.prod_default")
		runSteps(t, host1, "not docker exec staging-web-1 nc -w 2 "+address+" 80", "docker rm -f monitor")
	})

	t.Run("contractor", func(t *testing.T) {
		on(t, host1, "docker run -d --network prod_default --name shop-db-1 --stop-signal KILL nginx")
		follow(t, hs, steps("docs/clients.md", "Give a contractor one database for a week"))
		answers(t, host1, "is allowed", "weft", "doctor", "alice", "db:80")
		runSteps(t, host1, "not weft doctor alice prod-web-1:80", "docker rm -f shop-db-1")
	})

	t.Run("auditor", func(t *testing.T) {
		search := steps("docs/access.md", "Answer an auditor")[0].command
		answers(t, host1, `"host joined the mesh" peer=\w+ nickname=host2`, "sh", "-c", search)
	})

	t.Run("change the range", func(t *testing.T) {
		up := quoted(t, section(t, "docs/addresses.md", "Change the range"), "`(docker compose up .*?)`")
		on(t, host1, "docker compose -p prod stop; docker compose -p staging down")
		for _, h := range slices.Backward(hs) {
			on(t, h, "docker network ls -q --filter driver=weft | xargs -r docker network rm; weft reset")
		}

		on(t, host1, "weft launch --no-port-mapping --ipalloc-range 10.64.0.0/14")
		on(t, host1, strings.Replace(up, "compose", "compose -p prod", 1))
		answers(t, host1, `prod-web-1 +host1 +prod_default +10\.6[4-7]\.`, "weft", "containers")
		passes(t, host1, "weft doctor")
	})
}
