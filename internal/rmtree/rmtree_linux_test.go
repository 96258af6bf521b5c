package rmtree_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/internal/rmtree"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"golang.org/x/sys/unix"
)

func check(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, paths ...string) {
	for _, path := range paths {
		check(t, os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, nil, 0o600))
	}
}

func expectFiles(t *testing.T, want ...string) {
	t.Helper()
	var got []string
	check(t, filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			got = append(got, path)
		}
		return err
	}))

	if !slices.Equal(got, want) {
		t.Errorf("%q are left; want %q", got, want)
	}
}

func TestRemoveFollowsNoLink(t *testing.T) {
	t.Chdir(t.TempDir())
	write(t, "data/rows", "pod/a/b/c", "pod/file")
	check(t, os.Symlink("../data", "pod/link"), os.Symlink("data", "link"))
	check(t, rmtree.Remove("pod"), rmtree.Remove("link/"), rmtree.Remove("missing/too"), rmtree.Remove(""))
	expectFiles(t, "data/rows")
	if _, err := os.Lstat("pod"); err == nil {
		t.Error("the top is left")
	}
}

func TestRemoveLeavesMounts(t *testing.T) {
	nstest.WithOwnMounts(t, func() {
		t.Chdir(t.TempDir())
		write(t, "data/rows", "pod/a/bound/hidden", "pod/a/other", "pod/file", "pod/memory/hidden", "pod/z")
		check(t, unix.Mount("data", "pod/a/bound", "", unix.MS_BIND, ""),
			unix.Mount("data/rows", "pod/file", "", unix.MS_BIND, ""),
			unix.Mount("tmpfs", "pod/memory", "tmpfs", 0, ""))
		write(t, "pod/memory/kept")

		for _, path := range []string{"pod", "pod/a/bound", "pod/memory", "pod/file"} {
			if err := rmtree.Remove(path); !errors.Is(err, rmtree.ErrMounted) {
				t.Errorf("%s: %v", path, err)
			}
		}

		expectFiles(t, "data/rows", "pod/a/bound/rows", "pod/file", "pod/memory/kept")
		check(t, unix.Unmount("pod/a/bound", 0), unix.Unmount("pod/file", 0), unix.Unmount("pod/memory", 0),
			rmtree.Remove("pod"))
		expectFiles(t, "data/rows")
	})
}
