package wireguard

import (
	"context"
	"fmt"
	"log/slog"
	"sync"

	"golang.zx2c4.com/wireguard/device"
)

// wireguardLog adapts wireguard-go's log to slog. Verbose lines are logged at debug level. An unreachable peer
// repeats the same error every 5 s, so only the first error of each format string is a warning. Lines identify
// peers by an abbreviated public key and contain no secrets.
func wireguardLog(log *slog.Logger) *device.Logger {
	var seenFormats sync.Map // the format strings of the errors logged so far
	write := func(level slog.Level, format string, args []any) {
		if log.Enabled(context.Background(), level) {
			log.Log(context.Background(), level, "wireguard-go", "text", fmt.Sprintf(format, args...))
		}
	}

	return &device.Logger{
		Verbosef: func(format string, args ...any) { write(slog.LevelDebug, format, args) },
		Errorf: func(format string, args ...any) {
			level := slog.LevelWarn
			if _, again := seenFormats.LoadOrStore(format, true); again {
				level = slog.LevelDebug
			}
			write(level, format, args)
		},
	}
}
