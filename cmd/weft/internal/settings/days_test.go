package settings

import (
	"math/big"
	"regexp"
	"testing"
	"time"
)

// FuzzDays compares whole days with exact arithmetic, and all other input with Go's own parser.
func FuzzDays(f *testing.F) {
	for _, seed := range []string{
		"7d", "0d", "010d", "106751d", "106752d", "213504d", "18446744073709551616d", "-1d", "+1d", "1.5d", "1d12h",
		"1h1d", "0x1d", "1_0d", "7D", "7dd", "d", "", "0", "7", "90m", "-1h", "2562048h",
	} {
		f.Add(seed)
	}

	wholeDays := regexp.MustCompile(`^([0-9]+)d$`)
	f.Fuzz(func(t *testing.T, text string) {
		want, err := time.ParseDuration(text)
		valid := err == nil
		if match := wholeDays.FindStringSubmatch(text); match != nil {
			exact, _ := new(big.Int).SetString(match[1], 10)
			exact.Mul(exact, big.NewInt(int64(24*time.Hour)))
			want, valid = time.Duration(exact.Int64()), exact.IsInt64()
		}

		var got Days
		if err := got.Set(text); (err == nil) != valid {
			t.Fatalf("Set(%q) = %v, want valid = %t", text, err, valid)
		}
		if !valid {
			return
		}
		if shown, err := time.ParseDuration(got.String()); time.Duration(got) != want || shown != want || err != nil {
			t.Errorf("%q is %d, shown as %s, want %v", text, got, &got, want)
		}
	})
}
