package main

import (
	"slices"
	"strings"
	"testing"
)

func TestExpandPortRanges(t *testing.T) {
	for value, want := range map[string]string{
		"2456-2458:game:2456-2458/udp":      "2456:game:2456/udp 2457:game:2457/udp 2458:game:2458/udp",
		"127.0.0.1:80-81:web-1:90-91":       "127.0.0.1:80:web-1:90 127.0.0.1:81:web-1:91",
		"[::1]:65534-65535:10.32.0.7:1-2":   "[::1]:65534:10.32.0.7:1 [::1]:65535:10.32.0.7:2",
		"80-80:web:90":                      "80:web:90",
		"80-81/udp":                         "80/udp 81/udp",
		"[::1]:80-81":                       "[::1]:80 [::1]:81",
		"8080:web-1:80":                     "8080:web-1:80",
		"8080:1-3:80":                       "8080:1-3:80",
		"1:-/:2":                            "1:-/:2",
		"left-for-the-router-to-understand": "left-for-the-router-to-understand",
	} {
		t.Run(value, func(t *testing.T) {
			got, err := expandPortRanges([]string{value})
			if err != nil || strings.Join(got, " ") != want {
				t.Errorf("got %q, %v; want %s", got, err, want)
			}
		})
	}
}

func TestBadPortRanges(t *testing.T) {
	for value, want := range map[string]string{
		"80-82:web:80-81": "must have the same length, not 3 and 2",
		"80-82:web:80":    "must have the same length, not 3 and 1",
		"80:web:80-81":    "must have the same length, not 1 and 2",
		"81-80":           "not an ascending range",
		"0-1":             "not an ascending range",
		"65535-65536":     "not an ascending range",
		"80-":             "not an ascending range",
		"1-2-3":           "not an ascending range",
		"1-257":           "more than 256 ports",
	} {
		t.Run(value, func(t *testing.T) {
			got, err := expandPortRanges([]string{"8080:web:80", value})
			if got != nil || err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %q, %v; want no port, and an error with %q", got, err, want)
			}
		})
	}
}

// An accepted value names at least one port, because a request without any applies to the whole host.
func FuzzPortRanges(f *testing.F) {
	for _, value := range []string{"1-256:a:2-257/udp", "1-2:-/:2-3", "[::1]:80-81", "-", "1:2-3", ""} {
		f.Add(value)
	}

	f.Fuzz(func(t *testing.T, value string) {
		got, err := expandPortRanges([]string{value})
		if err != nil {
			return
		}
		if len(got) < 1 || len(got) > maxPortRange {
			t.Errorf("%q gives %d ports", value, len(got))
		}
		if again, err := expandPortRanges(got); err != nil || !slices.Equal(again, got) {
			t.Errorf("%q gives %q, which still has a range", value, got)
		}
	})
}
