package report

import (
	"slices"
	"strings"
)

// Copy is one host's copy of a Compose service with state.
type Copy struct {
	Service    string   `json:"Service"`    // PROJECT/SERVICE
	Host       string   `json:"Host"`       // peer ID
	Nickname   string   `json:"Nickname"`   // of the host
	Role       string   `json:"Role"`       // one of the Copy constants
	Networks   []string `json:"Networks"`   // empty if they are unknown
	Containers []string `json:"Containers"` // short IDs, running or not; empty if the host has only the data
}

// The values of Copy.Role.
const (
	CopyHome       = "home"
	CopyShared     = "shared"     // another host's claim is as good, so both copies answer
	CopyReplica    = "replica"    // it is labelled weft.copy=replica
	CopySuperseded = "superseded" // its containers have no DNS name
)

// copiesByContainer indexes the copies by each of their containers.
func copiesByContainer(copies []Copy) map[containerKey]Copy {
	index := map[containerKey]Copy{}
	for _, c := range copies {
		for _, id := range c.Containers {
			index[containerKey{c.Host, id}] = c
		}
	}
	return index
}

// addCopies sets the fields Copies and Copy of services and their replicas.
func addCopies(services []Service, copies []Copy) {
	index := copiesByContainer(copies)
	for i, s := range services {
		composeServices := map[string]bool{}
		for j, r := range s.Replicas {
			if c, found := index[containerKey{r.Host, r.Container}]; found {
				s.Replicas[j].Copy, composeServices[c.Service] = c.Role, true
			}
		}
		if len(composeServices) == 0 {
			continue
		}

		// An unrelated project of the same name has other networks.
		for _, c := range copies {
			if composeServices[c.Service] && (len(c.Networks) == 0 || slices.Contains(c.Networks, s.Network)) {
				services[i].Copies = append(services[i].Copies, c)
			}
		}
	}
}

// RenderCopies formats the table of `weft status homes`.
func RenderCopies(r Report) string {
	rows := [][]string{{"SERVICE", "HOST", "ROLE", "NETWORKS", "CONTAINERS"}}
	for _, c := range r.Copies {
		rows = append(rows, []string{c.Service, c.Nickname, c.Role, shortList(c.Networks), shortList(c.Containers)})
	}
	return renderRows(rows)
}

// DescribeCopies returns the lines that follow a listing. They name the homes that are not evident from its rows,
// because their service has another copy too, and the copies that have no name. The result is "" if there are none.
func DescribeCopies(copies []Copy) string {
	count := map[string]int{}
	for _, c := range copies {
		count[c.Service]++
	}

	var b strings.Builder
	describe := func(title string, isSelected func(Copy) bool) {
		var places []string
		for _, c := range copies {
			if isSelected(c) {
				places = append(places, c.Service+" on "+c.Nickname)
			}
		}
		if len(places) > 0 {
			b.WriteString(OneLine(title+abridgedList(places)) + "; see `weft status homes`.\n")
		}
	}

	describe("Homes of services with several copies: ",
		func(c Copy) bool { return c.Role == CopyHome && count[c.Service] > 1 })
	describe("Superseded copies, which have no DNS name: ", func(c Copy) bool { return c.Role == CopySuperseded })
	return b.String()
}
