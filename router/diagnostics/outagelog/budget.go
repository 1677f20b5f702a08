package outagelog

import (
	"context"
	"log/slog"
	"time"
)

// linesPerMinute limits the lines about each kind of subject.
const linesPerMinute = 20

// budget limits the lines about one kind of subject, so that a partition of a large mesh does not flood the log.
type budget struct {
	renewedAt time.Time
	used      int
}

// log writes a line, at the debug level if the budget is used up.
func (b *budget) log(log *slog.Logger, level slog.Level, message string, attrs []any) {
	b.used++
	if b.used > linesPerMinute {
		level = slog.LevelDebug
	}
	log.Log(context.Background(), level, message, attrs...)
}

// renew starts a new budget after a minute, and logs how many lines the last one has refused.
func (b *budget) renew(log *slog.Logger, kind int, now time.Time) {
	if now.Sub(b.renewedAt) < time.Minute {
		return
	}
	if b.used > linesPerMinute {
		m := messages[kind]
		log.Log(context.Background(), m.level, "more changes than are logged", m.noun, b.used-linesPerMinute)
	}
	*b = budget{renewedAt: now}
}
