package image_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/internal/imagetest"
	"github.com/clusterparts/clusterparts/cluster/container/internal/overlay"
)

func TestMain(m *testing.M) { imagetest.Main(m) }

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func isUserNamespace() bool {
	return !slices.Equal(strings.Fields(string(must(os.ReadFile("/proc/self/uid_map")))),
		[]string{"0", "0", "4294967295"})
}

// newDisk mounts a file system of that size.
func newDisk(t testing.TB, size string) string {
	t.Helper()
	imagetest.RequireIsolation(t)

	dir := t.TempDir()
	check(unix.Mount("tmpfs", dir, "tmpfs", 0, "size="+size))
	t.Cleanup(func() { check(unix.Unmount(dir, unix.MNT_DETACH)) })

	return dir
}

func open(t testing.TB, cfg image.Config) *image.Store {
	t.Helper()
	s, err := image.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

func wantError(t testing.TB, err, want error, words ...string) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got %v, want %v", err, want)
	}
	for _, word := range words {
		if !strings.Contains(err.Error(), word) {
			t.Errorf("%q does not say %q", err, word)
		}
	}
}

// withRoot calls f with the image mounted as a container would have it.
func withRoot(t testing.TB, img image.Image, f func(root string)) {
	t.Helper()
	dir := newDisk(t, "16m")
	for _, sub := range []string{"/upper", "/work", "/root"} {
		check(os.Mkdir(dir+sub, 0o755))
	}
	stack := overlay.Stack{Layers: img.Layers, Upper: dir + "/upper", Work: dir + "/work", UserXattrs: img.UserXattr}
	if err := stack.With(dir+"/root", func() error { f(dir + "/root"); return nil }); err != nil {
		t.Fatal(err)
	}
}

// listTree has a line for each entry below root: its path, mode, owner unless that is root, and its text or target.
func listTree(root string) (lines []string) {
	check(filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
		if err != nil || path == root {
			return err
		}

		line := path[len(root)+1:] + " " + info.Mode().String()
		if stat := info.Sys().(*syscall.Stat_t); stat.Uid != 0 || stat.Gid != 0 {
			line += fmt.Sprintf(" %d:%d", stat.Uid, stat.Gid)
		}

		switch {
		case info.Mode().IsRegular() && info.Size() > 100:
			line += " " + sha(must(os.ReadFile(path)))
		case info.Mode().IsRegular():
			line += " " + string(must(os.ReadFile(path)))
		case info.Mode().Type() == fs.ModeSymlink:
			line += " " + must(os.Readlink(path))
		}

		lines = append(lines, line)
		return nil
	}))

	return lines
}

func wantTree(t testing.TB, img image.Image, want ...string) {
	t.Helper()
	var got []string
	withRoot(t, img, func(root string) { got = listTree(root) })
	if !slices.Equal(got, want) {
		t.Fatalf("%s has\n%s\nwant\n%s", img.Name, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// storedFiles lists what the subdirectories of a store have.
func storedFiles(dir string) []string { return must(filepath.Glob(dir + "/*/*")) }

func wantEmpty(t testing.TB, dir string) {
	t.Helper()
	if left := storedFiles(dir); len(left) > 0 {
		t.Errorf("left in the store: %q", left)
	}
}
