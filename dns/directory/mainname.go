package directory

import (
	"cmp"
	"strings"

	"weft/dns"
)

// MainNames returns one name for each workload that has an IPv4 address among some records, which may have left the
// table. That is the [dns.OneOffName] of a one-off container. Otherwise it is the name with the most replicas, and then
// the shortest, as a Compose service is.
func (d Directory) MainNames(records []dns.Record) map[Workload]string {
	shared := map[string]int{}
	for _, r := range records {
		if r.Addr.Is4() {
			shared[r.Name]++
		}
	}

	names := map[Workload]string{}
	replicas := map[string]int{}
	for _, r := range records {
		name := strings.TrimSuffix(r.Name, "."+d.Table.Domain())
		firstLabel, _, _ := strings.Cut(name, ".")
		if !r.Addr.Is4() || firstLabel == r.ContainerID || firstLabel == "*" {
			continue
		}

		if replicas[name] == 0 {
			replicas[name] = shared[r.Name]
			for _, other := range d.Table.AllRecords(r.Name) {
				if other.Addr.Is4() && other.Addr != r.Addr {
					replicas[name]++
				}
			}
		}

		w := d.workloadOf(r)
		old := names[w]
		isBetter := cmp.Or(cmp.Compare(replicas[name], replicas[old]), cmp.Compare(len(old), len(name))) > 0
		if dns.IsOneOffName(name) || (isBetter && !dns.IsOneOffName(old)) {
			names[w] = name
		}
	}
	return names
}
