package main

import "testing"

func TestUnknownPathsAreRejected(t *testing.T) {
	for only, valid := range map[string]bool{
		"":                  true,
		"weft,wireguard-go": true,
		"docker":            true,
		"weft,wireguard":    false,
		"weft,":             false,
	} {
		if err := checkPaths(only); (err == nil) != valid {
			t.Errorf("-only %q: got %v", only, err)
		}
	}
}
