package main

import (
	"bufio"
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// openTerminal returns both ends of a pseudo-terminal that has the given width.
func openTerminal(t *testing.T, columns uint16) (screen, device *os.File) {
	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { screen.Close() })

	fd := int(screen.Fd())
	number, err := unix.IoctlGetInt(fd, unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0)
	}
	if err == nil {
		err = unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Col: columns})
	}
	if err == nil {
		device, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { device.Close() })
	return screen, device
}

func TestHintsWrapOnlyOnATerminal(t *testing.T) {
	const message = "weft: error: this line is longer than the terminal\n" +
		"weft: hint: start that host, or else: weft connect host2.example.com:6783\n"

	var pipe strings.Builder
	fmt.Fprint(hintWrapper{&pipe}, message)
	if pipe.String() != message {
		t.Errorf("a pipe gets %q", pipe.String())
	}

	screen, device := openTerminal(t, 32)
	fmt.Fprint(hintWrapper{device}, message+"$")
	got, err := bufio.NewReader(screen).ReadString('$')
	const want = `weft: error: this line is longer than the terminal
weft: hint: start that host, or
            else:
            weft connect host2.example.com:6783
$`
	if got = strings.ReplaceAll(got, "\r", ""); got != want {
		t.Errorf("a terminal gets (error: %v)\n%s", err, got)
	}
}
