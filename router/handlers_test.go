package router

import (
	"bytes"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/api"
	"weft/router/payload"
)

// withContainer returns a router whose state file has one container, netns:/a. Its reconciliations do nothing.
func withContainer(t *testing.T, attachment string, before ...func(*Router)) *Router {
	t.Helper()
	r := newRouter(t, append(before, func(r *Router) {
		if err := r.db.Apply("attach", map[string][]byte{"netns:/a": []byte(attachment)}, nil); err != nil {
			t.Fatal(err)
		}
	})...)
	r.reconciler.stopped = true
	return r
}

// An address's names are selected by their container, or by "-" if they have none.
func TestNamesOverTheAPI(t *testing.T) {
	one := netip.MustParseAddr("10.32.0.1")
	r := withContainer(t, `{"Key":"netns:/a","Addrs":["10.32.0.1/12","10.32.0.2/12"],"Names":[{"FQDN":"web.weft.local.","Addr":"10.32.0.1"},{"FQDN":"www.weft.local.","Addr":"10.32.0.1"},{"FQDN":"web.weft.local.","Addr":"10.32.0.2"}]}`)
	if err := r.names.Change([]payload.NameKey{{Name: "z.weft.local.", Addr: one}, {Name: "db.weft.local.", Addr: one},
		{Name: "alias.weft.local.", Type: payload.TypeCNAME, Data: "db.weft.local."}}, nil); err != nil {
		t.Fatal(err)
	}
	client := serve(t, r)

	for _, step := range []struct {
		path, want string
		code       int
	}{
		{"netns:%2Fa/10.32.0.1", "web.weft.local.\nwww.weft.local.\n", 0},
		{"netns:%2Fa/10.32.0.2", "web.weft.local.\n", 0},
		{"netns:%2Fa/10.32.0.2?fqdn=www.weft.local", "", 404},
		{"netns:%2Fa/10.32.0.3", "", 404},
		{"-/10.32.0.1", "db.weft.local.\nz.weft.local.\n", 0},
		{"-/10.32.0.1?fqdn=db.weft.local", "db.weft.local.\n", 0},
		{"-/10.32.0.1?fqdn=web.weft.local", "", 404},
		{"-/10.32.0.2", "", 404},
		{"-/garbage", "", 400},
	} {
		var got string
		err := client.Do(t.Context(), "GET", "/name/"+step.path, nil, &got)
		e, _ := errors.AsType[*api.Error](err)
		if step.code != 0 {
			if e == nil || e.HTTPStatus != step.code {
				t.Errorf("GET /name/%s = %q, %v; want status %d", step.path, got, err, step.code)
			}
		} else if err != nil || got != step.want {
			t.Errorf("GET /name/%s = %q, %v; want %q", step.path, got, err, step.want)
		}
	}
}

// A successful detach is logged, and a failed one is not.
func TestDetachIsLogged(t *testing.T) {
	var log bytes.Buffer
	r := withContainer(t, `{"Key":"netns:/a","Addrs":["10.32.0.1/12"]}`, func(r *Router) {
		r.log = slog.New(slog.NewTextHandler(&log, nil))
	})
	client := serve(t, r)

	// The second detach fails.
	for range 2 {
		_ = client.Do(t.Context(), "POST", "/detach", map[string]any{"container": "netns:/a", "addrs": []string{"ip:10.32.0.1/12"}}, nil)
	}
	if want := `msg="container detached" container=netns:/a addrs=[10.32.0.1]`; strings.Count(log.String(), want) != 1 {
		t.Errorf("%s is not there once in\n%s", want, log.String())
	}
}

// dns-remove reports the addresses whose names it has removed, each once.
func TestNameRemoveReportsAddresses(t *testing.T) {
	r := withContainer(t, `{"Key":"netns:/a","Addrs":["10.32.0.1/12"],"Names":[{"FQDN":"a.weft.local.","Addr":"10.32.0.1"},{"FQDN":"b.weft.local.","Addr":"10.32.0.1"}]}`)
	has := netip.MustParseAddr("10.32.0.1")
	if err := r.names.Change([]payload.NameKey{{Name: "x.weft.local.", Addr: has}, {Name: "y.weft.local.", Addr: has}}, nil); err != nil {
		t.Fatal(err)
	}
	client := serve(t, r)

	for what, q := range map[string]map[string]any{
		"static":         {"ips": []string{has.String(), "10.32.0.2"}},
		"of a container": {"container": "netns:/a"},
	} {
		var got struct{ Addresses []netip.Addr }
		if err := client.Do(t.Context(), "POST", "/dns/remove", q, &got); err != nil || !slices.Equal(got.Addresses, []netip.Addr{has}) {
			t.Errorf("%s: /dns/remove returned %+v, %v; want only %v", what, got, err, has)
		}
	}
}
