package catalog

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/api/report"
	"weft/router/payload"
)

// container is a running container in the network shop. Its labels omit "traefik.".
type container struct {
	id, names string // the first name carries its labels
	origin    payload.TagOrigin
	labels    string // "-": its host publishes nothing
}

func composed(id, service, project, labels string) container {
	return container{id, service, payload.TagOrigin{Name: service + "_" + project, Compose: true}, labels}
}

func plain(id, names, labels string) container {
	all := strings.Fields(names)
	return container{id, names, payload.TagOrigin{Name: all[len(all)-1]}, labels}
}

func stateOf(containers ...container) State {
	state := State{Tags: map[string][]payload.Tags{}}
	byName := map[string][]report.Replica{}
	for n, c := range containers {
		names := strings.Fields(c.names)
		t := payload.Tags{Container: c.id, Service: names[0]}
		if c.labels != "" {
			t.List = c.origin.Tags()
		}
		for l := range strings.FieldsSeq(c.labels) {
			t.List = append(t.List, "traefik."+l)
		}
		if c.labels != "-" {
			state.Tags["host"] = append(state.Tags["host"], t)
		}

		for _, name := range names {
			if c.origin.Owner == "" {
				byName[name] = append(byName[name], report.Replica{
					Host:      "host",
					Container: c.id,
					Address:   netip.AddrFrom4([4]byte{10, 33, 1, byte(n + 1)}),
					Ports:     []report.Port{{Number: 80}},
					State:     report.ReplicaHealthy,
				})
			}
		}
	}

	for _, name := range slices.Sorted(maps.Keys(byName)) {
		state.Services = append(state.Services, report.Service{Name: name, Subnet: shop, Replicas: byName[name]})
	}
	return state
}

// served returns a line for each instance of the listed services, with abbreviated tags.
func served(s State) (lines []string) {
	v := newView(s, Client{Subnets: []netip.Prefix{shop}, ReadsLabels: true})
	short := strings.NewReplacer("traefik.", "", "http.", "", "loadbalancer.server.", "")
	for _, name := range slices.Sorted(maps.Keys(v.listedTags)) {
		for _, i := range firstPerReplica(v.instancesByName[name]) {
			lines = append(lines, short.Replace(fmt.Sprint(name, " ", i.Container, " ", i.tags)))
		}
	}
	return lines
}

func TestTraefikTags(t *testing.T) {
	const on, a, b = "enable=true ", "enable=true http.routers.a.rule=A ", "enable=true http.routers.b.rule=B "
	for _, tt := range []struct {
		name       string
		containers []container
		want       []string
	}{
		{"unpublished labels", []container{plain("1", "wiki", "-"), plain("2", "db", "")},
			[]string{"db 2 []", "wiki 1 [enable=false]"}},
		{"other names of a labelled container", []container{plain("1", "site w", a+"http.services.s.x=1")},
			[]string{"site 1 [enable=true routers.a.rule=A services.s.x=1]", "w 1 [enable=false]"}},
		{"an unlabelled container of the same name", []container{plain("1", "web", a), plain("2", "web", "")},
			[]string{"web 2 [enable=false]", "web 1 [enable=true routers.a.rule=A]"}},
		{"one project has both service names", []container{composed("1", "web", "shop", a)},
			[]string{"web 1 [enable=true routers.a.rule=A routers.a.service=web-shop services.web-shop.port=80 services.web.port=80]"}},
		{"two projects", []container{composed("1", "web", "shop", a+"http.routers.a.service=web"), composed("2", "web", "blog", b)},
			[]string{
				"web 1 [enable=true routers.a.rule=A routers.a.service=web-shop services.web-shop.port=80]",
				"web 2 [enable=true routers.b.rule=B routers.b.service=web-blog services.web-blog.port=80]",
			}},
		{"a replica on a host with release 0.3.0", []container{composed("1", "web", "shop", a), {id: "2", names: "web", labels: a}},
			[]string{
				"web 1 [enable=true routers.a.rule=A routers.a.service=web-shop services.web-shop.port=80 services.web.port=80]",
				"web 2 [enable=true routers.a.rule=A routers.a.service=web-shop services.web-shop.port=80 services.web.port=80]",
			}},
		{"replicas without Compose", []container{plain("1", "web web1", a), plain("2", "web web2", a), plain("3", "web other", b)},
			[]string{
				"web 1 [enable=true routers.a.rule=A routers.a.service=web1 services.web1.port=80]",
				"web 2 [enable=true routers.a.rule=A routers.a.service=web1 services.web1.port=80]",
				"web 3 [enable=true routers.b.rule=B routers.b.service=other services.other.port=80]",
			}},
		{"TCP", []container{composed("1", "db", "shop", on+"TCP.Routers.a.Rule=A")},
			[]string{"db 1 [TCP.Routers.a.Rule=A enable=true tcp.routers.a.service=db-shop tcp.services.db-shop.port=80 tcp.services.db.port=80]"}},
		{"the default rule", []container{composed("1", "web", "shop", on)},
			[]string{"web 1 [enable=true]", "web-shop 1 [enable=true]"}},
		{"the default rule of two projects", []container{composed("1", "web", "shop", on+"http.routers.a.middlewares=m"), composed("2", "web", "blog", on)},
			[]string{
				"web 1 [enable=false]", "web 2 [enable=false]",
				"web-blog 2 [enable=true]", "web-shop 1 [enable=true routers.a-web-shop.middlewares=m]",
			}},
		{"a sidecar", []container{plain("1", "vpn", ""), {"2", "Files", payload.TagOrigin{Name: "Files", Owner: "1"}, a},
			{"3", "lost", payload.TagOrigin{Name: "lost", Owner: "9"}, b}},
			[]string{"files 2 [enable=true routers.a.rule=A routers.a.service=Files services.Files.port=0]", "vpn 1 []"}},
		{"references", []container{
			plain("1", "a", a+"http.routers.a.middlewares=m@docker,local@docker,m@file http.routers.a.service=b@docker"),
			plain("2", "b", b+"http.middlewares.m.headers.x=m@docker http.middlewares.c.chain.middlewares=m@docker"),
		}, []string{
			"a 1 [enable=true routers.a.middlewares=m,local@docker,m@file routers.a.rule=A routers.a.service=b]",
			"b 2 [enable=true middlewares.c.chain.middlewares=m middlewares.m.headers.x=m@docker routers.b.rule=B]",
		}},
	} {
		if got := served(stateOf(tt.containers...)); !slices.Equal(got, tt.want) {
			t.Errorf("%s:\n%s\nwant\n%s", tt.name, strings.Join(got, "\n"), strings.Join(tt.want, "\n"))
		}
	}
}

// Traefik skips a whole service whose tags disable it.
func TestEnabledServiceIsNotListedAsDisabled(t *testing.T) {
	v := newView(stateOf(plain("1", "web", "enable=true"), plain("2", "web", "-")), Client{Subnets: []netip.Prefix{shop}, ReadsLabels: true})
	if got := v.listedTags["web"]; !slices.Equal(got, []string{tagEnabled}) {
		t.Errorf("tags of the service: %v", got)
	}
}

func TestContainerOnSeveralNetworks(t *testing.T) {
	s := stateOf(plain("1", "private name", "enable=true docker.network=blog http.routers.a.rule=A"))
	inBlog := s.Services[0] // it has the alias only in shop
	inBlog.Network, inBlog.Subnet = "blog", blog
	inBlog.Replicas = []report.Replica{{Host: "host", Container: "1", Address: netip.MustParseAddr("10.33.2.1")}}
	s.Services = append(s.Services, inBlog)

	for name, subnets := range map[string][]netip.Prefix{"name": {blog}, "private": {shop, blog}} {
		got := firstPerReplica(newView(s, Client{Subnets: subnets, ReadsLabels: true}).instancesByName[name])
		if len(got) != 1 || !slices.Contains(got[0].tags, tagEnabled) || !blog.Contains(got[0].Address) {
			t.Errorf("from %v, %s has the instances %+v", subnets, name, got)
		}
	}
}

func TestReferenceNotices(t *testing.T) {
	s := stateOf(
		plain("1", "files", "enable=true http.routers.a.middlewares=zip@docker,login@docker"),
		plain("2", "zip", "enable=true http.middlewares.zip.compress=true http.routers.b.middlewares=zip@docker"))

	got := referenceNotices("host", s.Tags)
	if len(got) != 1 || !strings.Contains(got[0].Message, `container files (1): its Traefik labels refer to "login@docker"`) {
		t.Errorf("notices: %v", got)
	}
	if got := referenceNotices("other", s.Tags); got != nil {
		t.Errorf("notices on another host: %v", got)
	}
}

// Whatever the labels, an instance that Traefik may serve has the middlewares of each of its routers.
func TestNoRouterLosesItsMiddlewares(t *testing.T) {
	pieces := []string{
		"http.routers.a.rule=A", "http.routers.b.rule=B", "http.routers.a.service=web@docker", "HTTP.Routers.b.TLS=true",
		"http.services.web.x=1", "tcp.routers.a.rule=A", "udp.services.u.x=1", "http.middlewares.m.x=@docker",
		"http.routers..=", "http", "http.routers.a.service=,@docker,",
	}

	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 0))
		var all []container
		for n := range 1 + random.IntN(4) {
			labels := "enable=true http.routers.a.middlewares=login http.routers.b.middlewares=login"
			for range random.IntN(4) {
				labels += " " + pieces[random.IntN(len(pieces))]
			}
			id := fmt.Sprint(n)
			all = append(all, []container{
				composed(id, "web", "shop", labels), composed(id, "web", "blog", labels), plain(id, "web w"+id, labels),
				{id: id, names: "web old", labels: labels}, plain(id, "web", "-"),
			}[random.IntN(5)])
		}

		for name, instances := range newView(stateOf(all...), Client{Subnets: []netip.Prefix{shop}, ReadsLabels: true}).instancesByName {
			for _, i := range instances {
				ls := parseLabels(i.tags)
				protected := slices.DeleteFunc(ls.routersOf("http"), func(r object) bool {
					return ls.indexOf(r, "middlewares") < 0
				})
				if !slices.Contains(i.tags, tagDisabled) && len(protected) != 2 {
					t.Fatalf("seed %d: %s has an instance with the tags %v", seed, name, i.tags)
				}
			}
		}
	}
}
