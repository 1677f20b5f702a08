package payload

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"weft/dev/testenv"
)

func splitTags(t testing.TB, tags Tags) []TagPart {
	t.Helper()
	parts, err := tags.Split()
	if err != nil {
		t.Fatal(err)
	}
	return parts
}

func TestLargestTagsRoundTrip(t *testing.T) {
	tags := Tags{strings.Repeat("c", 255), strings.Repeat("s", 255), []string{strings.Repeat("x", MaxTagBytes-5), "y"}}
	var parsed []TagPart
	for _, p := range splitTags(t, tags) {
		b, err := EncodeTagPart(Set, p)
		if err != nil || len(b) > 900 {
			t.Fatalf("part %v has %d bytes, error %v; want at most 900", p, len(b), err)
		}
		_, p, _ = ParseTagPart(b)
		parsed = append(parsed, p)
	}
	if got := JoinTags(parsed); !reflect.DeepEqual(got, []Tags{tags}) {
		t.Errorf("JoinTags = %v, want the original tags", got)
	}

	tags.List[1] += "y"
	if _, err := tags.Split(); err == nil || strings.Contains(err.Error(), "xxx") {
		t.Errorf("one byte over the limit: %v", err)
	}
}

func TestIncompleteTagsAreIgnored(t *testing.T) {
	old := Tags{"c1", "api", []string{"a=" + strings.Repeat("1", 2000)}}
	next := Tags{"c1", "api", []string{"a=" + strings.Repeat("2", 2000)}}
	for missing := range splitTags(t, old) {
		parts := append(slices.Delete(splitTags(t, old), missing, missing+1), splitTags(t, next)...)
		slices.SortFunc(parts, TagPart.Compare)
		if got := JoinTags(parts); !reflect.DeepEqual(got, []Tags{next}) {
			t.Errorf("without part %d: got %v", missing, got)
		}
	}
}

func TestTagsDoNotPrint(t *testing.T) {
	tags := Tags{"c1", "api", []string{"users=secret"}}
	if text := fmt.Sprintf("%v %+v", tags, splitTags(t, tags)); strings.Contains(text, "secret") {
		t.Errorf("formatting printed a tag's value: %s", text)
	}
}

func FuzzTagPart(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	for _, p := range splitTags(f, Tags{"c1", "api", []string{"traefik.enable=true", ""}}) {
		b, _ := EncodeTagPart(Set, p)
		fuzzer.Add(b)
	}
	fuzzer.Add([]byte("\x03api\x00\x05a"))

	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		tags, _ := parseTags(b)
		CutOrigin(tags.List)
		o, p, err := ParseTagPart(b)
		if err != nil {
			return
		}
		JoinTags([]TagPart{p})
		if again, err := EncodeTagPart(o, p); err != nil || !bytes.Equal(again, b) {
			t.Errorf("%x is encoded as %x: %v", b, again, err)
		}
	})
}

func TestTagOrigin(t *testing.T) {
	labels := []string{strings.Repeat("x", MaxTagBytes-2)}
	for _, origin := range []TagOrigin{{}, {Name: "web_shop", Compose: true}, {Name: "a=b", Owner: "c1", Port: 65535}} {
		joined := JoinTags(splitTags(t, Tags{"c2", "web", slices.Concat(origin.Tags(), []string{"weft.later=1"}, labels)}))
		if got, rest := CutOrigin(joined[0].List); got != origin || !slices.Equal(rest, labels) {
			t.Errorf("%+v became %+v, with %d labels", origin, got, len(rest))
		}
	}

	long := TagOrigin{Name: strings.Repeat("n", 1000)}
	if _, err := (Tags{"c2", "web", append(long.Tags(), labels...)}).Split(); err == nil {
		t.Error("more parts than other hosts accept")
	}
}
