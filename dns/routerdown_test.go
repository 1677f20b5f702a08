package dns

import (
	"fmt"
	"testing"

	miekg "github.com/miekg/dns"
)

func TestPickAvoidsHostsWithoutRouter(t *testing.T) {
	table := &Table{hosts: &hostList{list: []hostState{{}, {RouterDown: true}}}}
	on := func(hosts ...uint16) (es []entry) {
		for i, h := range hosts {
			es = append(es, entry{data: fmt.Sprint("abc", i), rtype: miekg.TypeA, owner: "c", host: h})
		}
		return es
	}

	if ps := table.pick(nil, on(1, 0, 1), nil, 10); len(ps) != 1 || ps[0].index != 1 {
		t.Errorf("with a replica on another host, picked %v, want only that replica", ps)
	}
	if ps := table.pick(nil, on(1, 1), nil, 10); len(ps) != 2 {
		t.Errorf("without a replica on another host, picked %v, want both", ps)
	}
}
