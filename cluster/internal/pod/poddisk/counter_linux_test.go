package poddisk

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/host/mountinfo"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"golang.org/x/sys/unix"
)

const mib = 1 << 20

func check(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func write(path string, bytes int) error {
	return errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, make([]byte, bytes), 0o600))
}

// expectCount rounds the bytes down to MiB, since the size of a directory depends on the file system.
func expectCount(t *testing.T, got Amount, mibs, inodes int64) {
	t.Helper()
	if got.Bytes/mib != mibs || got.Inodes != inodes {
		t.Errorf("the count is %+v; want %d MiB and %d inodes", got, mibs, inodes)
	}
}

func TestEachFileCountsOnceWithItsBlocks(t *testing.T) {
	t.Chdir(t.TempDir())
	check(t, write("pod/volume/a", 2*mib), write("pod/small", 10), write("pod/holes", 0), write("outside/big", 8*mib))
	check(t, os.Link("pod/volume/a", "pod/volume/b"), os.Link("pod/volume/a", "pod/c"), os.Truncate("pod/holes", 1<<30),
		os.Symlink("../outside", "pod/link"), unix.Mkfifo("pod/fifo", 0o600))

	c := NewCounter()
	expectCount(t, c.Add(t.Context(), "pod/volume"), 2, 2)
	expectCount(t, c.Add(t.Context(), "pod/small"), 0, 1)
	expectCount(t, c.Add(t.Context(), "pod"), 0, 4)
	expectCount(t, c.Add(t.Context(), "missing"), 0, 0)

	device, _ := DeviceOf(".")
	expectCount(t, c.ByDevice()[device], 2, 7)
}

// ramfs stands for a file server, on which a count could wait for ever, and Close with it.
func TestClaimOnAnUnknownFileSystemIsNotRead(t *testing.T) {
	nstest.WithOwnMounts(t, func() {
		for kind, isRead := range map[string]bool{"tmpfs": true, "ramfs": false} {
			dir := t.TempDir()
			check(t, unix.Mount(kind, dir, kind, 0, ""), os.Mkdir(dir+"/claim", 0o700))
			disk, isKnown := inspectClaim(t.Context(), dir+"/claim")
			if !isKnown || disk.isShared != isRead {
				t.Errorf("a claim on %s has %+v, %t", kind, disk, isKnown)
			}
			check(t, unix.Unmount(dir, 0))
		}
	})
}

func TestCountEntersNoMount(t *testing.T) {
	nstest.WithOwnMounts(t, func() {
		t.Chdir(t.TempDir())
		check(t, write("claim/rows", 4*mib), write("pod/own", mib), os.Mkdir("pod/bound", 0o700))
		check(t, unix.Mount("claim", "pod/bound", "", unix.MS_BIND, ""))
		defer unix.Unmount("pod/bound", 0)

		expectCount(t, NewCounter().Add(t.Context(), "pod"), 1, 2)
	})
}

func countDescriptors() int {
	entries, _ := os.ReadDir("/proc/self/fd")
	return len(entries)
}

// The paths are longer than PATH_MAX, and there are more levels than the process may open files.
func TestDeepTreeIsCountedWithFewDescriptors(t *testing.T) {
	const depth = 300
	top := t.TempDir()
	t.Chdir(top)
	for range depth {
		check(t, write("a/x/file", 0), write("z/x/file", 0), os.Mkdir("the-next-level-down", 0o700))
		check(t, os.Chdir("the-next-level-down"))
	}
	check(t, os.Chdir(top))

	var limit unix.Rlimit
	before := countDescriptors()
	check(t, unix.Getrlimit(unix.RLIMIT_NOFILE, &limit))
	check(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: uint64(before + 2*maxOpenDirs), Max: limit.Max}))
	got := NewCounter().Add(t.Context(), top)
	check(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &limit))

	if got.Inodes != 1+7*depth || countDescriptors() != before {
		t.Errorf("%d inodes; %d descriptors are left", got.Inodes, countDescriptors()-before)
	}
}

func TestCountStaysInATreeThatChanges(t *testing.T) {
	t.Chdir(t.TempDir())
	check(t, write("pod/a/dir/file", mib), write("pod/z/other", 0), write("outside/big", 8*mib))
	check(t, os.Symlink("../../outside", "pod/z/link"))

	ctx, stop := context.WithCancel(t.Context())
	var swapping sync.WaitGroup
	defer swapping.Wait()
	defer stop()

	swapping.Go(func() {
		for ctx.Err() == nil {
			_ = unix.Renameat2(unix.AT_FDCWD, "pod/a/dir", unix.AT_FDCWD, "pod/z/link", unix.RENAME_EXCHANGE)
		}
	})

	for range 2000 {
		if got := NewCounter().Add(ctx, "pod"); got.Bytes >= 2*mib {
			t.Fatalf("it has followed the link, or counted the directory twice: %+v", got)
		}
	}
}

func TestCountEndsWithItsContext(t *testing.T) {
	t.Chdir(t.TempDir())
	check(t, write("pod/a/b/file", mib))

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	expectCount(t, NewCounter().Add(ctx, "pod"), 0, 1)
}

func TestMemoryOfACountIsBounded(t *testing.T) {
	c := NewCounter()
	var sum Amount
	for range 2 {
		for inode := range uint64(maxRemembered + 1000) {
			used, _ := c.take(file{id: fileID{inode: inode}, bytes: 4096, names: 2}, false)
			add(&sum, used)
		}
	}

	if len(c.seen) > maxRemembered || sum.Bytes != 4096*(maxRemembered+1000) {
		t.Errorf("it remembers %d files, and has counted %+v", len(c.seen), sum)
	}
}

const containerMounts = `500 400 0:60 / / rw,relatime - overlay overlay rw,lowerdir=a,upperdir=b
501 500 0:61 / /dev/shm rw - tmpfs shm rw
502 500 8:1 /lib/node/pods/default_a/pod.volumes/RANDOM/cache/sub /cache rw - ext4 /dev/sda1 rw
503 500 8:1 /lib/node/pods/default_a/pod.volumes/RANDOM/cache2 /other rw - ext4 /dev/sda1 rw
504 500 8:1 /lib/node/volumes/default_cache /data rw - ext4 /dev/sda1 rw
505 500 0:999 /var/log /var/log rw - overlay overlay rw
`

const cacheDir = "/var/lib/node/pods/default_a/pod.volumes/RANDOM/cache"

func TestOnlyLayersAndOwnVolumesHaveDeletedFiles(t *testing.T) {
	got := findPlaces(mountinfo.Parse(containerMounts), []string{cacheDir})
	if !maps.Equal(got, map[uint64]string{500: "", 502: cacheDir}) {
		t.Error(got)
	}
}

func FuzzFindPlaces(f *testing.F) {
	f.Add(containerMounts)
	f.Fuzz(func(t *testing.T, text string) {
		for id, volume := range findPlaces(mountinfo.Parse(text), []string{cacheDir}) {
			if volume != "" && volume != cacheDir {
				t.Error(id, volume)
			}
		}
	})
}

// BenchmarkCount has the files of an idle container: about ten directories and as many files.
func BenchmarkCount(b *testing.B) {
	dir := b.TempDir()
	for i := range 10 {
		if err := write(filepath.Join(dir, fmt.Sprint(i), "file"), 10); err != nil {
			b.Fatal(err)
		}
	}

	for b.Loop() {
		NewCounter().Add(b.Context(), dir)
	}
}
