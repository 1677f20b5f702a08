package settings

import (
	"math"
	"strconv"
	"strings"
	"time"
)

// Days is a duration flag that also accepts whole days of 24 hours, such as 7d.
type Days time.Duration

// Set parses a number of days, or a duration in Go's syntax.
func (d *Days) Set(text string) error {
	const day = 24 * time.Hour
	if number, inDays := strings.CutSuffix(text, "d"); inDays {
		days, err := strconv.ParseUint(number, 10, 64)
		if days > uint64(math.MaxInt64/day) {
			return strconv.ErrRange
		}
		*d = Days(time.Duration(days) * day)
		return err
	}

	parsed, err := time.ParseDuration(text)
	*d = Days(parsed)
	return err
}

// String returns the duration in Go's syntax. Zero is "0", which the help does not show as a default.
func (d *Days) String() string {
	if *d == 0 {
		return "0"
	}
	return time.Duration(*d).String()
}

// Type names the value in the help.
func (*Days) Type() string { return "duration" }
