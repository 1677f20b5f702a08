package proxy

import (
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"path"
	"strings"
	"testing"
)

func (s *served) text(t *testing.T, method, path, body string) string {
	t.Helper()
	res := s.do(t, method, path, strings.NewReader(body))
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(b))
}

func TestRewriteInspect(t *testing.T) {
	engine := func(w http.ResponseWriter, r *http.Request) {
		id := path.Base(path.Dir(r.URL.Path))
		if id == "gone" {
			http.Error(w, "no such container", http.StatusNotFound)
			return
		}
		fmt.Fprintf(w, `{"Id":%q,"NetworkSettings":{"IPAddress":"172.17.0.2","Ports":{}}}`, id)
	}
	s := serve(t, engine, func(p *Proxy) {
		p.opts.Interface = func(id string) (netip.Prefix, string) {
			if id != "web" {
				return netip.Prefix{}, ""
			}
			return netip.MustParsePrefix("10.32.0.1/12"), "0a:00:00:00:00:01"
		}
	})

	for path, want := range map[string]string{
		"/v1.41/containers/web/json": `"IPAddress":"10.32.0.1","Ports":{},"IPPrefixLen":12,"MacAddress":"0a:00:00:00:00:01"}}`,
		"/containers/other/json":     `"IPAddress":"172.17.0.2","Ports":{}}}`,
		"/images/web/json":           `"IPAddress":"172.17.0.2","Ports":{}}}`,
		"/containers/gone/json":      "no such container",
	} {
		if got := s.text(t, "GET", path, ""); !strings.HasSuffix(got, want) {
			t.Errorf("GET %s = %s, want the suffix %s", path, got, want)
		}
	}

	if got := serve(t, engine).text(t, "GET", "/containers/web/json", ""); !strings.Contains(got, "172.17.0.2") {
		t.Errorf("rewritten by default: %s", got)
	}
}

func TestCreateWarns(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		// Docker reads the whole request before it creates a container.
		_, _ = io.Copy(io.Discard, r.Body)
		w.WriteHeader(http.StatusCreated)
		fmt.Fprint(w, `{"Id":"c1","Warnings":["no swap"]}`)
	}, func(p *Proxy) { p.opts.HostnameFromLabel = "role" })
	got := s.text(t, "POST", "/containers/create", `{"Labels":{"role":"a b"}}`)
	if !strings.Contains(got, `"Warnings":["no swap","weft did not set the hostname`) {
		t.Errorf("response = %s, want weft's warning after Docker's", got)
	}
}
