package routerclient

import (
	"bytes"
	"context"
	"encoding/json"
	"net/url"
	"slices"

	"weft/api/report"
)

// The calls in this file work without root. Only root may open the router's socket, so for other users
// [api.Client.Read] repeats the request at the loopback address (--http-addr) that the router announces in its run
// directory. The router serves only the routes that are marked Read there. After a crash, any local user can listen on
// that address, so these results are for display and must not be acted on.

// Listing is a read-only route that responds with a table, or with JSON.
type Listing struct{ path string }

// The listings that take no arguments.
var (
	Hosts            = Listing{"/hosts"}
	Networks         = Listing{"/networks"}
	WireGuardClients = Listing{"/clients"}
	Denied           = Listing{"/denied"}
	AllAttached      = Listing{"/ps?all=true"} // the containers of all hosts, in the format of `weft ps`
	FullReport       = Listing{"/report"}      // only as JSON
)

// Status returns the listing of a table of `weft status`, or of the overview if table is empty.
func Status(table string) Listing {
	if table == "" {
		return Listing{"/status"}
	}
	return Listing{"/status/" + table}
}

// Containers returns the listing of the containers of all hosts that match a word, which may be empty. As JSON, it has
// only those of [report.Inventory.KnownWorkloads].
func Containers(word string) Listing { return Listing{"/containers?filter=" + url.QueryEscape(word)} }

// AllContainers returns the rows that the text of [Containers] has.
func (c Client) AllContainers(ctx context.Context, word string) (list report.ContainerList, err error) {
	err = c.api.Read(ctx, Containers(word).path+"&all=true", &list)
	return list, err
}

// Ports returns the listing of the published and imported ports of all hosts that match a word, which may be empty.
func Ports(word string) Listing { return Listing{"/ports?filter=" + url.QueryEscape(word)} }

// Whois returns the listing of the owners of an address.
func Whois(address string) Listing { return Listing{"/whois?address=" + url.QueryEscape(address)} }

// Attached returns the listing of the named containers of this host, or else of all that run there.
func Attached(containers []string) Listing {
	if len(containers) == 0 {
		return Listing{"/ps"}
	}
	return Listing{"/ps?" + url.Values{"container": containers, "strict": {"true"}}.Encode()}
}

// Services returns the listing of the replicas of the named services, or else of all services. withStopped adds the
// replicas whose containers do not run.
func Services(names []string, withStopped bool) Listing {
	if withStopped {
		return Listing{"/services?" + url.Values{"name": names, "all": {"true"}}.Encode()}
	}
	if len(names) == 0 {
		return Listing{"/services"}
	}
	return Listing{"/services?" + url.Values{"name": names}.Encode()}
}

// ListText returns a listing as the router has rendered it.
func (c Client) ListText(ctx context.Context, l Listing) (text string, err error) {
	err = c.api.Read(ctx, l.path, &text)
	return text, err
}

// nullIfEmpty are the listings that the router sends as null when they have no rows.
var nullIfEmpty = []Listing{Status("targets"), Status("connections"), Status("peers")}

// ListJSON returns a listing as JSON. A list without rows is [].
func (c Client) ListJSON(ctx context.Context, l Listing) (raw json.RawMessage, err error) {
	err = c.api.Read(ctx, l.path, &raw)
	if string(bytes.TrimSpace(raw)) == "null" && slices.Contains(nullIfEmpty, l) {
		raw = json.RawMessage("[]")
	}
	return raw, err
}

// ReportForDisplay is [Client.Report] for users who may not open the socket.
func (c Client) ReportForDisplay(ctx context.Context) (r report.Report, err error) {
	err = c.api.Read(ctx, FullReport.path, &r)
	return r, err
}
