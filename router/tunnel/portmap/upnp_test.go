package portmap

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"testing"

	"github.com/huin/goupnp/soap"
)

const description = `<?xml version="1.0"?><root xmlns="urn:schemas-upnp-org:device-1-0"><device><deviceList><device><serviceList><service>
<serviceType>urn:schemas-upnp-org:service:WANIPConnection:1</serviceType><controlURL>%s</controlURL></service></serviceList></device></deviceList></device></root>`

const secondService = `</controlURL></service><service>
<serviceType>urn:schemas-upnp-org:service:WANPPPConnection:1</serviceType><controlURL>/control`

// A gateway's description can neither redirect requests to another host nor cause unbounded reads.
func TestUPnPDescriptionsAreValidated(t *testing.T) {
	stranger := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { t.Errorf("another host was asked: %s", r.URL) }))
	defer stranger.Close()
	elsewhere := strings.Replace(stranger.URL, "127.0.0.1", "localhost", 1)

	answer := func(s string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, s) }
	}
	external := func(s string) http.HandlerFunc {
		return answer(`<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Body><u:GetExternalIPAddressResponse xmlns:u="urn:schemas-upnp-org:service:WANIPConnection:1"><NewExternalIPAddress>` +
			s + `</NewExternalIPAddress></u:GetExternalIPAddressResponse></s:Body></s:Envelope>`)
	}
	redirect := func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, elsewhere, http.StatusTemporaryRedirect)
	}
	endless := func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, "<root>")
		for {
			if _, err := io.WriteString(w, strings.Repeat("<a>", 1000)); err != nil {
				return
			}
		}
	}

	for name, tt := range map[string]struct {
		describe, control http.HandlerFunc
		want              string // empty: an error
	}{
		"good": {answer(fmt.Sprintf(description, "/control")), external("203.0.113.1"), "203.0.113.1"},
		"an idle connection first": {answer(fmt.Sprintf(description, "/control"+secondService)), func(w http.ResponseWriter, r *http.Request) {
			if strings.Contains(r.Header.Get("SOAPACTION"), "WANPPP") {
				external("203.0.113.1")(w, r)
			} else {
				external("0.0.0.0")(w, r)
			}
		}, "203.0.113.1"},
		"no address":             {answer(fmt.Sprintf(description, "/control")), external(""), ""},
		"no service":             {answer("<root/>"), nil, ""},
		"no XML":                 {answer("hello"), nil, ""},
		"another host's service": {answer(fmt.Sprintf(description, elsewhere)), nil, ""},
		"sent on":                {redirect, nil, ""},
		"service sent on":        {answer(fmt.Sprintf(description, "/control")), redirect, ""},
		"endless":                {endless, nil, ""},
		"too long":               {answer(strings.Repeat(" ", maxResponse) + fmt.Sprintf(description, "/control")), external("203.0.113.1"), ""},
	} {
		t.Run(name, func(t *testing.T) {
			mux := http.NewServeMux()
			mux.HandleFunc("/", tt.describe)
			if tt.control != nil {
				mux.HandleFunc("/control", tt.control)
			}
			s := httptest.NewServer(mux)
			defer s.Close()
			u, err := url.Parse(s.URL)
			if err != nil {
				t.Fatal(err)
			}

			local := netip.MustParseAddr("127.0.0.1")
			_, outside, err := findService(t.Context(), Place{local, local}, u, 6783)
			if (tt.want == "" && err == nil) || (tt.want != "" && (err != nil || outside.String() != tt.want)) {
				t.Errorf("%v, %v; want %s", outside, err, tt.want)
			}
		})
	}
}

// Some gateways grant only permanent mappings, and refuse a port that is mapped to another host.
func TestUPnPMappingErrors(t *testing.T) {
	const refusal = `<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Body><s:Fault><faultcode>s:Client</faultcode><faultstring>UPnPError</faultstring>
<detail><UPnPError xmlns="urn:schemas-upnp-org:control-1-0"><errorCode>%d</errorCode></UPnPError></detail></s:Fault></s:Body></s:Envelope>`
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked, _ := io.ReadAll(r.Body)
		switch {
		case strings.Contains(string(asked), "<NewExternalPort>6783<"):
			w.WriteHeader(http.StatusInternalServerError)
			fmt.Fprintf(w, refusal, 718)
		case !strings.Contains(string(asked), "<NewLeaseDuration>0<"):
			w.WriteHeader(http.StatusInternalServerError)
			fmt.Fprintf(w, refusal, 725)
		default:
			io.WriteString(w, `<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Body><u:AddPortMappingResponse xmlns:u="x"/></s:Body></s:Envelope>`)
		}
	}))
	defer server.Close()
	at, err := url.Parse(server.URL)
	if err != nil {
		t.Fatal(err)
	}
	u := upnp{soap: soap.NewSOAPClient(*at), serviceType: "x", localAddr: netip.MustParseAddr("127.0.0.1"), localPort: 6783}

	if _, _, err := u.addMapping(t.Context(), "udp", 6783); !errors.Is(err, errTaken) {
		t.Errorf("another host's port: %v", err)
	}
	if port, _, err := u.addMapping(t.Context(), "udp", 6784); port != 6784 || err != nil {
		t.Errorf("a port for good: %d, %v", port, err)
	}
}

func TestUPnPIntact(t *testing.T) {
	const envelope = `<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Body>%s</s:Body></s:Envelope>`
	for name, c := range map[string]struct {
		address string
		fault   int
		want    bool
	}{
		"unchanged":      {"203.0.113.1", 0, true},
		"a new address":  {"203.0.113.2", 0, false},
		"a lost mapping": {"203.0.113.1", 714, false},
		"no such action": {"203.0.113.1", 401, true},
	} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body := "<r><NewExternalIPAddress>" + c.address + "</NewExternalIPAddress></r>"
			if c.fault != 0 && strings.Contains(r.Header.Get("SOAPACTION"), "GetSpecificPortMappingEntry") {
				w.WriteHeader(http.StatusInternalServerError)
				body = fmt.Sprintf("<s:Fault><detail><UPnPError><errorCode>%d</errorCode></UPnPError></detail></s:Fault>", c.fault)
			}
			fmt.Fprintf(w, envelope, body)
		}))
		defer s.Close()
		at, err := url.Parse(s.URL)
		if err != nil {
			t.Fatal(err)
		}

		u := upnp{soap: soap.NewSOAPClient(*at), serviceType: "x"}
		if got := u.mappingIntact(t.Context(), netip.MustParseAddrPort("203.0.113.1:6783")); got != c.want {
			t.Errorf("%s: intact = %v", name, got)
		}
	}
}

func TestUPnPTarget(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Body><r>
<NewInternalClient>192.168.1.5</NewInternalClient><NewLeaseDuration>0</NewLeaseDuration></r></s:Body></s:Envelope>`)
	}))
	defer s.Close()
	at, err := url.Parse(s.URL)
	if err != nil {
		t.Fatal(err)
	}

	host, permanent := upnp{soap: soap.NewSOAPClient(*at), serviceType: "x"}.mappingTarget(t.Context(), 6783)
	if host != home.Host || !permanent {
		t.Errorf("target = %v, %t; want %v, true", host, permanent, home.Host)
	}
}
