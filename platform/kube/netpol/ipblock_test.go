package netpol

import (
	"fmt"
	"testing"
)

func TestBlocksOfBothFamilies(t *testing.T) {
	var spans []span
	for _, b := range []IPBlock{
		{"::/0", []string{"8000::/1", "::/3", "2001:db8::/32", "10.0.0.0/8"}},
		{"2001:db8::/33", nil},
		{"0.0.0.0/0", []string{"::/0", "0.0.0.0/1"}},
		{"::/128", nil},
	} {
		more, err := b.allowedSpans()
		spans = append(spans, more...)
		if err != nil {
			t.Fatal(err)
		}
	}

	const ones = ":ffff:ffff:ffff:ffff:ffff"
	want := "[[128.0.0.0 255.255.255.255] [:: ::] [2000:: 2001:db8:7fff" + ones + "] [2001:db9:: 7fff:ffff:ffff" + ones + "]]"
	if got := fmt.Sprint(mergeSpans(spans)); got != want {
		t.Errorf("got %s\nwant %s", got, want)
	}
}
