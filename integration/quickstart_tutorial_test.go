package integration

import (
	"fmt"
	"strings"
	"testing"

	"weft/dev/debianlab"
)

// lockDownTutorial gives each service of the tutorial the rules that its audit suggests. compose is the command that
// runs Compose on the project, and project the text of its file.
func lockDownTutorial(t *testing.T, hs []*debianlab.Host, compose, project string) {
	serviceOn := []string{"stock", "web", "web"}
	// deploy recreates one replica after another, each with the label of its service.
	deploy := func(labels map[string]string) {
		text := project
		for service, label := range labels {
			text = strings.Replace(text, "  "+service+":\n", fmt.Sprintf("  %s:\n    labels: [%q]\n", service, label), 1)
		}
		for i, h := range hs {
			if err := h.WriteFile("shop/compose.yaml", []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
			on(t, h, compose+" up -d "+serviceOn[i])
		}
	}
	// works uses each replica of web from stock, and the published port. A replica answers once it has reached stock.
	works := func() {
		passes(t, hs[0], `set -- $(weft dns-lookup web); test $# = 2
			for replica; do `+compose+` exec -T stock timeout `+stretchedSeconds(2)+` wget -qO- http://$replica | grep apples; done
			curl -m `+stretchedSeconds(2)+` -s http://127.0.0.1:8080 | grep apples`)
	}

	deploy(map[string]string{"stock": "weft.audit=true", "web": "weft.audit=true"})
	works()

	// The replicas of web have their own clients, so their rules are combined.
	rules := map[string][]string{}
	for i, h := range hs {
		service := serviceOn[i]
		// A host lists its own audits first.
		rules[service] = append(rules[service], quoted(t, on(t, h, "weft denied"), "\n  "+service+": weft.allow=(.*)"))
	}
	labels := map[string]string{}
	for service, suggested := range rules {
		labels[service] = "weft.allow=" + strings.Join(suggested, ",")
	}

	deploy(labels)
	works()
	on(t, hs[0], `for target in stock web; do
			if docker run --rm --network shop_default busybox sh -c "timeout 1 wget -qO- http://$target; exit \$?"; then false; fi
		done`)
}

// warnsOnlyOfOutages checks that the journals have no warning after planned changes, and one after a service's crash.
// since is a time in the format of journalctl, at which the tutorial's application ran.
func warnsOnlyOfOutages(t *testing.T, hs []*debianlab.Host, compose, since string) {
	for _, h := range hs {
		on(t, h, "systemctl restart weft")
	}
	for _, h := range hs[1:] {
		passes(t, h, `test "$(weft hosts | grep -c ' up ')" = 3`)
		on(t, h, "docker run -d --network weft --stop-timeout 0 --name canary busybox sleep 1000")
	}
	for _, h := range hs[1:] {
		passes(t, h, `test "$(weft dns-lookup canary | wc -l)" = 2`)
	}

	// The other hosts keep dialing host1, through which they have joined.
	on(t, hs[1], compose+" down")
	on(t, hs[2], compose+" down")
	on(t, hs[0], "weft stop")

	// This outage begins last, so any other would be logged before it.
	for _, h := range hs[1:] {
		on(t, h, "docker kill canary")
	}

	// With -u, the journal would include systemd's warnings that the tunnel device and the forwarder outlive the router.
	warnings := "journalctl --sync; journalctl -q -t weft -p warning -o cat --since " + since
	for _, h := range hs[1:] {
		passes(t, h, warnings+" | grep canary")
		if got := on(t, h, warnings); !strings.HasPrefix(got, `level=WARN msg="service has no healthy replica"`) ||
			strings.Contains(got, "\n") {
			t.Errorf("the warnings of %s are:\n%s", h.Name(), got)
		}
		on(t, h, "docker rm canary")
	}
	if got := on(t, hs[0], warnings); got != "" {
		t.Errorf("the warnings of %s are:\n%s", hs[0].Name(), got)
	}
	on(t, hs[0], "weft start")
}
