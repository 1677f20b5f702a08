package kernellab

import (
	"bufio"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
)

// pack writes the guest's files as the kernel unpacks them at its start.
func (g Guest) pack(to string) error {
	file, err := os.Create(to)
	if err != nil {
		return err
	}
	defer file.Close()

	cpio := archive{w: bufio.NewWriter(file), has: map[string]bool{"/": true}}
	busybox, err := g.busybox()
	if err != nil {
		return err
	}
	errs := []error{
		cpio.add("/init", 0o100755, []byte(initScript)),
		cpio.copy("/bin/busybox", busybox),
		cpio.copy("/lib/modules", g.kernelDir()+"/lib/modules"),
	}

	script := "/script"
	if g.ContainerHost {
		errs = append(errs, cpio.add(script, 0o100644, []byte(containerHostScript)))
		script = "/host-script"
		// Busybox's shell would prefer its own applets to Programs of the same name.
		errs = append(errs, cpio.copy("/bin/sh", "/bin/sh"), cpio.libraries("/bin/sh"))
	}
	errs = append(errs, cpio.add(script, 0o100644, []byte(g.Script)))

	for _, name := range g.Programs {
		errs = append(errs, cpio.program(name))
	}
	for _, file := range g.LibrariesOf {
		errs = append(errs, cpio.libraries(file))
	}
	for in, here := range g.Files {
		errs = append(errs, cpio.copy(in, here))
	}

	errs = append(errs, cpio.end())
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("pack files: %w", err)
	}
	return file.Close()
}

// busybox returns the path of a busybox for the guest's architecture.
func (g Guest) busybox() (string, error) {
	if g.arch() == "amd64" {
		return exec.LookPath("busybox")
	}
	return g.kernelDir() + "/busybox", nil
}

// archive is a cpio archive in the newc format (Linux,
// Documentation/driver-api/early-userspace/buffer-format.rst).
type archive struct {
	w   *bufio.Writer
	has map[string]bool // by path
}

// add adds a file with its directories; mode is that of stat(2). What is there stays.
func (a *archive) add(name string, mode uint32, data []byte) error {
	if a.has[name] {
		return nil
	}
	if err := a.add(path.Dir(name), 0o040755, nil); err != nil {
		return err
	}

	a.has[name] = true
	name = name[1:]
	// Inode, mode, user, group, links, time, size, four device numbers, length of the name,
	// checksum.
	fmt.Fprintf(a.w, "070701%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x",
		len(a.has), mode, 0, 0, 1, 0, len(data), 0, 0, 0, 0, len(name)+1, 0)
	_, _ = a.w.WriteString(name + "\x00" + padding(110+len(name)+1))
	_, _ = a.w.Write(data)
	_, err := a.w.WriteString(padding(len(data)))
	return err
}

// end completes the archive.
func (a *archive) end() error {
	return errors.Join(a.add("/TRAILER!!!", 0, nil), a.w.Flush())
}

// padding fills up to a multiple of four bytes.
func padding(n int) string { return "\x00\x00\x00"[:-n&3] }

// copy adds a file of this machine, or a directory with all that is in it.
func (a *archive) copy(in, here string) error {
	here, err := filepath.EvalSymlinks(here)
	if err != nil {
		return err
	}

	return filepath.WalkDir(here, func(file string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return err
		}

		name := path.Join(in, strings.TrimPrefix(file, here))
		perm := uint32(info.Mode().Perm())
		switch d.Type() {
		case fs.ModeDir:
			return a.add(name, 0o040000|perm, nil)
		case fs.ModeSymlink:
			to, err := os.Readlink(file)
			return errors.Join(err, a.add(name, 0o120777, []byte(to)))
		case 0:
			data, err := os.ReadFile(file)
			return errors.Join(err, a.add(name, 0o100000|perm, data))
		}
		// The guest creates its own sockets, pipes and devices.
		return nil
	})
}

// loaded is a library in the output of ldd, or the loader.
var loaded = regexp.MustCompile(`(/\S+) \(0x`)

// program adds a program of this machine and its libraries, which stay where they are.
func (a *archive) program(name string) error {
	here, err := exec.LookPath(name)
	if err != nil {
		return err
	}
	return errors.Join(a.copy("/usr/local/bin/"+filepath.Base(name), here), a.libraries(here))
}

// libraries adds the shared libraries that a program of this machine loads.
func (a *archive) libraries(here string) error {
	out, err := exec.Command("ldd", here).CombinedOutput()
	text := string(out)
	failed := err != nil && !strings.Contains(text, "not a dynamic executable")
	if failed || strings.Contains(text, "not found") {
		return fmt.Errorf("libraries of %s: %w: %s", here, err, text)
	}

	var errs []error
	for _, m := range loaded.FindAllStringSubmatch(string(out), -1) {
		errs = append(errs, a.copy(m[1], m[1]))
	}
	return errors.Join(errs...)
}
