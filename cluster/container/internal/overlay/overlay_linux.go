package overlay

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// OnThread calls f on a thread that has a working directory of its own and the umask 022, and ends with f. Goroutines
// that f starts run elsewhere. A panic becomes an error.
func OnThread(f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() { // the main thread never ends, and /proc/self shows its mounts
			done <- OnThread(f)
			runtime.UnlockOSThread()
			return
		}

		defer func() {
			if p := recover(); p != nil {
				done <- fmt.Errorf("panic: %v", p)
			}
		}()

		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			done <- os.NewSyscallError("unshare", err)
			return
		}

		unix.Umask(0o022)
		done <- f()
	}()

	return <-done
}

// Stack describes an overlay. Its paths are absolute.
type Stack struct {
	Layers      []string // lowest first; at least one
	Upper, Work string   // on one file system. Without them the stack is read-only, and needs two layers.
	Volatile    bool     // Upper is never synced, so it is of no use after a crash of the machine
	// The layers were made in a user namespace, where overlayfs needs user.overlay.* for trusted.overlay.*
	UserXattrs bool
	// RedirectDirs lets directories of Layers be renamed. Upper then names their old paths, so it cannot serve as a
	// layer as it is. RedirectDirs excludes UserXattrs.
	RedirectDirs bool
}

// With mounts the stack on target in a new mount namespace, and calls f there, as [OnThread] does. The mount ends with
// f, unless f has started a process.
func (s Stack) With(target string, f func() error) error {
	return OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return os.NewSyscallError("unshare", err)
		}
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
			return fmt.Errorf("keeping mounts from the host: %w", err)
		}
		if err := s.Mount(target); err != nil {
			return err
		}
		defer unix.Unmount(target, unix.MNT_DETACH) //nolint:errcheck // it also ends with the thread, a little later

		return f()
	})
}

// Mount is for a thread that has a mount namespace of its own. It changes the working directory.
func (s Stack) Mount(target string) error {
	if err := s.mount(target); err != nil {
		return fmt.Errorf("mounting an overlay of %d layers: %w", len(s.Layers), err)
	}
	return nil
}

// mount uses relative paths, because the kernel reads only one page of options.
func (s Stack) mount(target string) error {
	base := filepath.Dir(filepath.Dir(s.Layers[0]))
	if err := unix.Chdir(base); err != nil {
		return &os.PathError{Op: "chdir", Path: base, Err: err}
	}

	shorten := func(path string) string { return EscapePath(strings.TrimPrefix(path, base+"/")) }
	var lower []string
	for _, layer := range slices.Backward(s.Layers) {
		lower = append(lower, shorten(layer))
	}

	// Without these three, an upper directory could not serve as a layer later.
	options := "index=off,metacopy=off,redirect_dir=nofollow"
	if s.RedirectDirs {
		options = "index=off,metacopy=off,redirect_dir=on"
	}
	if s.UserXattrs {
		options += ",userxattr"
	}

	options += ",lowerdir=" + strings.Join(lower, ":")
	if s.Upper != "" {
		options += ",upperdir=" + shorten(s.Upper) + ",workdir=" + shorten(s.Work)
	}
	if s.Volatile {
		options += ",volatile"
	}
	if len(options) >= 4096 {
		return unix.E2BIG
	}

	return unix.Mount("overlay", target, "overlay", 0, options)
}

var pathEscapes = strings.NewReplacer(`\`, `\\`, ",", `\,`, ":", `\:`)

// EscapePath returns a path as it stands in the options of an overlayfs.
func EscapePath(path string) string { return pathEscapes.Replace(path) }

// UnescapePath is the inverse of EscapePath.
func UnescapePath(path string) string {
	return strings.NewReplacer(`\\`, `\`, `\,`, ",", `\:`, ":").Replace(path)
}
