package filetree

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func check(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// newRoot returns a directory "claim" beside the file "outside", which must stay as it is.
func newRoot(t testing.TB) *os.Root {
	parent := t.TempDir()
	dir := filepath.Join(parent, "claim")
	check(t, os.Mkdir(dir, 0o755), os.WriteFile(filepath.Join(parent, "outside"), []byte("secret"), 0o600))
	before := describeFile(t, filepath.Join(parent, "outside"))

	root, err := os.OpenRoot(dir)
	check(t, err)

	t.Cleanup(func() {
		beside, _ := os.ReadDir(parent)
		if after := describeFile(t, filepath.Join(parent, "outside")); len(beside) != 2 || after != before {
			t.Errorf("beside the claim are %v, and the file there is %s", beside, after)
		}

		root.Chmod(".", 0o700)
		b := &builder{root: root}
		check(t, b.forEachIn(".", b.remove), root.Close())
	})

	return root
}

func randomBytes(n int) []byte {
	data := make([]byte, n)
	rand.NewChaCha8([32]byte{byte(n)}).Read(data)
	return data
}

const sparseSize = 16 << 20

// fill makes an entry of each kind.
func fill(t *testing.T, root *os.Root) {
	t.Chdir(root.Name())
	check(t,
		os.MkdirAll("a/b", 0o750),
		os.WriteFile("a/b/large", randomBytes(5*chunkSize+17), 0o640),
		os.WriteFile("a/not \xff UTF-8\n", []byte("x"), 0o400),
		os.WriteFile("empty", nil, 0o600),
		os.WriteFile("program", []byte("#!"), 0o600),
		os.Link("a/b/large", "linked"),
		os.Symlink("../outside", "up"),
		os.Symlink("/", "a/root"),
		unix.Mkfifo("fifo", 0o620),
		os.Chtimes("empty", time.Time{}, time.Unix(1e9, 123456789)),
	)

	sparse, err := os.Create("sparse")
	check(t, err)
	_, err = sparse.WriteAt([]byte("middle"), sparseSize/2+5)
	check(t, err, sparse.Truncate(sparseSize), sparse.Close())

	for name, value := range map[string]string{"user.binary": "\x00\xff", "user.empty": ""} {
		err := errors.Join(unix.Setxattr("program", name, []byte(value), 0), unix.Setxattr("a", name, []byte(value), 0))
		if !errors.Is(err, unix.ENOTSUP) {
			check(t, err)
		}
	}

	// Only root can.
	os.Chown("program", 70, 71)
	os.Lchown("up", 72, 73)
	os.Chown(".", 74, 75)
	unix.Mknod("whiteout", unix.S_IFCHR, 0)
	unix.Setxattr("program", "security.capability", []byte("\x01\x00\x00\x02\x00\x04"+strings.Repeat("\x00", 14)), 0)

	check(t, os.Chmod("program", 0o755|fs.ModeSetuid), os.Chmod("a/b", 0o555|fs.ModeSticky))
}

func describeFile(t testing.TB, name string) string {
	info, err := os.Lstat(name)
	check(t, err)

	s := info.Sys().(*syscall.Stat_t)
	text := fmt.Sprint(info.Mode(), s.Uid, s.Gid, info.ModTime().UnixNano())
	if info.Mode().IsRegular() {
		data, err := os.ReadFile(name)
		check(t, err)
		text += fmt.Sprintf(" %d links %x", s.Nlink, sha256.Sum256(data))
	}

	for _, attribute := range []string{"user.binary", "user.empty", "security.capability"} {
		value := make([]byte, 100)
		if n, err := unix.Lgetxattr(name, attribute, value); err == nil {
			text += fmt.Sprintf(" %s=%q", attribute, value[:n])
		}
	}

	target, _ := os.Readlink(name)
	return text + target
}

// describeTree does without the code that is tested.
func describeTree(t *testing.T, root *os.Root) map[string]string {
	tree := map[string]string{}
	check(t, filepath.WalkDir(root.Name(), func(name string, _ fs.DirEntry, err error) error {
		tree[strings.TrimPrefix(name, root.Name())] = describeFile(t, name)
		return err
	}))
	return tree
}

func expectEqual(t *testing.T, original, copied *os.Root) {
	t.Helper()
	if want, got := describeTree(t, original), describeTree(t, copied); !maps.Equal(want, got) {
		t.Errorf("the copy is\n%q\nand the original\n%q", got, want)
	}
}

func expectHoles(t *testing.T, root *os.Root) {
	t.Helper()
	info, err := root.Stat("sparse")
	check(t, err)
	if taken := statusOf(info).allocated; taken > sparseSize/8 {
		t.Errorf("the sparse file takes %d bytes", taken)
	}
}

// meteredConn breaks after a number of bytes.
type meteredConn struct {
	net.Conn
	sent, limit int
}

func (c *meteredConn) Write(data []byte) (int, error) {
	if c.sent+len(data) > c.limit {
		return 0, io.ErrClosedPipe
	}
	c.sent += len(data)
	return c.Conn.Write(data)
}

func copyTree(t *testing.T, from, to *os.Root, limit int, reserve int64) (sent int, _ error) {
	near, far := net.Pipe()
	metered := &meteredConn{Conn: near, limit: limit}

	var wg sync.WaitGroup
	wg.Go(func() {
		Send(t.Context(), from, metered)
		near.Close()
	})

	digest, err := Receive(to, far, reserve)
	far.Close()
	wg.Wait()

	if err == nil {
		err = Verify(t.Context(), to, digest)
	}

	return metered.sent, err
}

const noLimit = 1 << 30

func TestCopyKeepsEverything(t *testing.T) {
	scale.Gate(t)

	from, to := newRoot(t), newRoot(t)
	fill(t, from)
	for i := range 2 * batchItems {
		check(t, from.WriteFile(fmt.Sprint("a/", i), fmt.Append(nil, i), 0o644))
	}

	_, err := copyTree(t, from, to, noLimit, 0)
	check(t, err)
	expectEqual(t, from, to)
	expectHoles(t, to)
}

func TestSecondCopySendsOnlyWhatDiffers(t *testing.T) {
	scale.Gate(t)

	from, to := newRoot(t), newRoot(t)
	fill(t, from)
	check(t, from.WriteFile("pair", []byte("same"), 0o644), from.Link("pair", "twin"))
	_, err := copyTree(t, from, to, noLimit, 0)
	check(t, err)

	// Neither the size nor the time tells of this change.
	info, _ := from.Stat("linked")
	large := randomBytes(5*chunkSize + 17)
	large[chunkSize]++
	clear(large[3*chunkSize : 4*chunkSize])
	check(t, from.WriteFile("linked", large, 0), from.Chtimes("linked", time.Time{}, info.ModTime()))

	check(t,
		from.Remove("twin"), from.WriteFile("twin", []byte("diff"), 0o644),
		from.Remove("up"), from.MkdirAll("up/below", 0o755),
		from.Remove("a/root"), from.WriteFile("a/root", []byte("now a file"), 0o644),
		from.Remove("fifo"),
		to.WriteFile("pair", []byte("torn"), 0), // as by a power cut
	)

	sent, err := copyTree(t, from, to, noLimit, 0)
	check(t, err)
	expectEqual(t, from, to)
	if sent > 2*chunkSize {
		t.Errorf("%d bytes were sent for one chunk", sent)
	}
}

func TestBrokenCopyIsResumed(t *testing.T) {
	scale.Gate(t)

	from, to := newRoot(t), newRoot(t)
	fill(t, from)

	attempts := 1
	for ; attempts < 20; attempts++ {
		if _, err := copyTree(t, from, to, 2*chunkSize+chunkSize/2, 0); err == nil {
			break
		}
	}

	expectEqual(t, from, to)
	if attempts < 3 || attempts > 4 {
		t.Errorf("six chunks took %d attempts of two each", attempts)
	}
}

func TestCopyLeavesTheReserve(t *testing.T) {
	from := newRoot(t)
	fill(t, from)
	if _, err := copyTree(t, from, newRoot(t), noLimit, 1<<60); !errors.Is(err, ErrNoRoom) {
		t.Error(err)
	}
}

func TestReserveKeepsInodesFree(t *testing.T) {
	disk := Disk{Total: Usage{Files: 1000}, Free: Usage{Files: 60}}
	check(t, disk.CheckRoom(Usage{Files: 10}, 1), disk.CheckRoom(Usage{Files: 60}, 0))

	if err := disk.CheckRoom(Usage{Files: 11}, 1); !errors.Is(err, ErrNoRoom) {
		t.Error(err)
	}
}

func TestFileWithTheInodeOfARemovedOneIsNoLink(t *testing.T) {
	root := newRoot(t)
	check(t, root.WriteFile("a", []byte("old"), 0o644), root.Link("a", "b"))

	check(t, walk(t.Context(), root, func(v visited) error {
		switch {
		case v.Path == "a":
			return errors.Join(root.Remove("a"), root.WriteFile("b", []byte("other"), 0))
		case v.Path == "b" && v.Kind != kindFile:
			t.Errorf("b is %+v", v.entry)
		}

		return nil
	}))
}

func TestVerifyFindsAChangedAttribute(t *testing.T) {
	root, digest := newRoot(t), sha256.New()
	fill(t, root)
	check(t, walk(t.Context(), root, func(v visited) error { v.addTo(digest); return nil }))

	check(t, Verify(t.Context(), root, digest.Sum(nil)), root.Chmod("empty", 0o604))
	if err := Verify(t.Context(), root, digest.Sum(nil)); !errors.Is(err, ErrDamaged) {
		t.Error(err)
	}
}

// badTrees have a last entry that must be refused.
func badTrees() map[string][]entry {
	up := entry{Path: "up", Kind: kindSymlink, Target: ".."}
	trees := map[string][]entry{
		"parent":            {{Path: "../outside"}},
		"absolute":          {{Path: "/outside"}},
		"through a link":    {up, {Path: "up/outside"}},
		"over a link":       {{Path: "a", Kind: kindSymlink, Target: "../outside"}, {Path: "a"}},
		"link over a dir":   {{Path: "up", Kind: kindDirectory, Mode: 0o700}, up},
		"hard link":         {{Path: "a", Kind: kindHardLink, Target: "../outside"}},
		"hard link by link": {up, {Path: "a", Kind: kindHardLink, Target: "up/outside"}},
		"top as a link":     {{Path: ".", Kind: kindSymlink, Target: ".."}},
		"unknown kind":      {{Path: "a", Kind: 'Z'}},
	}

	for _, entries := range trees {
		for i := range entries {
			entries[i].UID, entries[i].GID = int64(os.Geteuid()), int64(os.Getegid())
			if entries[i].Kind == 0 {
				entries[i].Kind = kindFile
			}
		}
	}

	return trees
}

func encodeBatch(items ...item) []byte {
	top := entry{Path: ".", Kind: kindDirectory, Mode: 0o700, UID: int64(os.Geteuid()), GID: int64(os.Getegid())}
	var out bytes.Buffer
	writeMessage(&out, batch{Items: append([]item{{Entry: top.encode()}}, items...), Digest: []byte{1}})
	return out.Bytes()
}

func receiveBytes(root *os.Root, data []byte) error {
	_, err := Receive(root, struct {
		io.Reader
		io.Writer
	}{bytes.NewReader(data), io.Discard}, 0)
	return err
}

func encodeArchive(t testing.TB, headers ...*tar.Header) []byte {
	var out bytes.Buffer
	compressed := gzip.NewWriter(&out)
	archive := tar.NewWriter(compressed)
	for _, h := range headers {
		check(t, archive.WriteHeader(h))
	}
	check(t, archive.Close(), compressed.Close())
	return out.Bytes()
}

func TestNothingIsWrittenOutsideTheClaim(t *testing.T) {
	for name, entries := range badTrees() {
		var items []item
		var headers []*tar.Header
		for _, e := range entries {
			items, headers = append(items, item{Entry: e.encode()}), append(headers, e.header())
		}

		if err := receiveBytes(newRoot(t), encodeBatch(items...)); !errors.Is(err, ErrDamaged) {
			t.Errorf("%s, from a node: %v", name, err)
		}
		if err := Extract(newRoot(t), bytes.NewReader(encodeArchive(t, headers...)), 0); !errors.Is(err, ErrDamaged) {
			t.Errorf("%s, from an archive: %v", name, err)
		}
	}
}

func TestBadChunksAreRefused(t *testing.T) {
	file := item{Entry: entry{Path: "a", Kind: kindFile, Size: 4}.encode()}
	sum := sha256.Sum256([]byte("good"))

	for name, data := range map[string][]byte{
		"checksum":   append(encodeBatch(file, item{Chunk: &chunk{Length: 4, Sum: sum[:]}}), "evil"...),
		"cut":        append(encodeBatch(file, item{Chunk: &chunk{Length: 4, Sum: sum[:]}}), "go"...),
		"beyond":     encodeBatch(file, item{Chunk: &chunk{Offset: 1<<63 - 1, Length: 4}}),
		"negative":   encodeBatch(file, item{Chunk: &chunk{Length: -1}}),
		"no file":    encodeBatch(item{Chunk: &chunk{Length: 4}}),
		"too long":   {0xff, 0xff, 0xff, 0xff},
		"no message": nil,
	} {
		if err := receiveBytes(newRoot(t), data); !errors.Is(err, ErrDamaged) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestArchiveKeepsEverything(t *testing.T) {
	scale.Gate(t)

	from, to := newRoot(t), newRoot(t)
	fill(t, from)

	var saved bytes.Buffer
	check(t, WriteArchive(t.Context(), from, &saved, false), Extract(to, &saved, 0))
	expectEqual(t, from, to)
	expectHoles(t, to)
}

func TestArchiveOfAnotherProgram(t *testing.T) {
	root := newRoot(t)
	file := &tar.Header{Name: "./a/b/c", Mode: 0o600, Uid: os.Geteuid(), Gid: os.Getegid()}
	disk := &tar.Header{Name: "disk", Typeflag: tar.TypeBlock, Devmajor: 8}
	check(t, Extract(root, bytes.NewReader(encodeArchive(t, file, disk)), 0))

	if tree := describeTree(t, root); tree["/a/b/c"] == "" || tree["/disk"] != "" {
		t.Error(tree)
	}
}

func TestEachTruncationAndFlippedBitIsFound(t *testing.T) {
	root := newRoot(t)
	check(t, root.WriteFile("a", randomBytes(300), 0o644))

	var saved bytes.Buffer
	check(t, WriteArchive(t.Context(), root, &saved, false))
	whole := saved.Bytes()

	for length := range whole {
		if _, err := VerifyArchive(bytes.NewReader(whole[:length])); !errors.Is(err, ErrDamaged) {
			t.Fatalf("%d of %d bytes: %v", length, len(whole), err)
		}
	}

	whole[len(whole)/2] ^= 1
	if err := Extract(newRoot(t), bytes.NewReader(whole), 0); !errors.Is(err, ErrDamaged) {
		t.Error(err)
	}
}

type writerFunc func([]byte)

func (f writerFunc) Write(data []byte) (int, error) {
	f(data)
	return len(data), nil
}

func TestArchiveOfChangingFiles(t *testing.T) {
	for _, mayChange := range []bool{false, true} {
		root := newRoot(t)
		check(t, root.WriteFile("a", randomBytes(4*chunkSize), 0o644), root.WriteFile("b", nil, 0o644),
			root.Mkdir("c", 0o755), root.WriteFile("d", nil, 0o644))

		// While "a" is read it shrinks, and the others are removed or turned into ways out.
		change := sync.OnceFunc(func() {
			check(t, root.WriteFile("a", nil, 0), root.Remove("b"), root.Remove("c"), root.Remove("d"),
				root.Symlink("..", "c"), root.Symlink("../outside", "d"))
		})

		var saved bytes.Buffer
		err := WriteArchive(t.Context(), root, io.MultiWriter(&saved, writerFunc(func([]byte) { change() })), mayChange)
		usage, damage := VerifyArchive(&saved)

		if mayChange && (err != nil || damage != nil || usage != Usage{Bytes: 4 * chunkSize, Files: 3}) {
			t.Errorf("%v; the archive has %+v, %v", err, usage, damage)
		}
		if !mayChange && (!errors.Is(err, ErrChanged) || damage == nil) {
			t.Errorf("%v; reading the archive gives %v", err, damage)
		}
	}
}

func FuzzReceive(f *testing.F) {
	for _, entries := range badTrees() {
		f.Add(encodeBatch(item{Entry: entries[0].encode()}))
	}
	f.Fuzz(func(t *testing.T, data []byte) { receiveBytes(newRoot(t), data) })
}

func FuzzEntryOfArchive(f *testing.F) {
	f.Add("a/b", "../outside", byte(kindSymlink), "a/b/c")
	f.Fuzz(func(t *testing.T, first, target string, kind byte, second string) {
		b, err := newBuilder(newRoot(t), 0)
		check(t, err)
		defer b.close()

		for _, h := range []*tar.Header{
			{Name: first, Linkname: target, Typeflag: kind},
			{Name: second, Typeflag: kindFile},
		} {
			if e := entryOf(h); e.validate() == nil {
				b.extractEntry(e, strings.NewReader(""))
			}
		}
	})
}

func FuzzVerifyArchive(f *testing.F) {
	f.Add(encodeArchive(f, &tar.Header{Name: "a"}, &tar.Header{Name: "b", Typeflag: tar.TypeLink, Linkname: "a"}))
	f.Fuzz(func(t *testing.T, data []byte) {
		if _, err := VerifyArchive(bytes.NewReader(data)); err != nil && !errors.Is(err, ErrDamaged) {
			t.Error(err)
		}
	})
}
