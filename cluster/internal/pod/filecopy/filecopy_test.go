//go:build unix

package filecopy

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
)

var (
	writeLimit = session.WriteOptions{MaxBytes: 64 << 10}
	readLimit  = session.ReadOptions{MaxBytes: 64 << 10}
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newTree returns a tree with /work/old and the link /work/up, and the directory above the tree's.
func newTree(t *testing.T) (tree Tree, outer string) {
	outer = t.TempDir()
	work := outer + "/root/work"
	check(t, os.MkdirAll(work, 0o755))
	check(t, errors.Join(os.WriteFile(work+"/old", []byte("old"), 0o600), os.Symlink("../..", work+"/up")))

	root, err := os.OpenRoot(outer + "/root")
	check(t, err)
	t.Cleanup(func() { root.Close() })
	return Dir(root), outer
}

// describe lists all below a directory.
func describe(t *testing.T, dir string) string {
	var lines []string
	check(t, filepath.Walk(dir, func(path string, info fs.FileInfo, _ error) error {
		content, _ := os.Readlink(path)
		if info.Mode().IsRegular() {
			data, _ := os.ReadFile(path)
			content = string(data)
		}

		mode := info.Mode()
		if mode.Type() == fs.ModeSymlink {
			mode = fs.ModeSymlink
		}
		if path != dir {
			lines = append(lines, fmt.Sprintf("%s %v %q", path[len(dir)+1:], mode, content))
		}

		return nil
	}))

	return strings.Join(lines, "\n")
}

func file(name string, size int64) tar.Header { return tar.Header{Name: name, Size: size, Mode: 0o644} }

func link(kind byte, name, target string) tar.Header {
	return tar.Header{Typeflag: kind, Name: name, Linkname: target}
}

func archiveOf(t testing.TB, headers ...tar.Header) []byte {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, header := range headers {
		check(t, w.WriteHeader(&header))
		w.Write(bytes.Repeat([]byte("x"), int(header.Size)))
	}

	check(t, w.Close())
	return archive.Bytes()
}

// sparseArchive has one file that is a hole. Package tar writes no such records, so they get their names afterwards.
func sparseArchive(t testing.TB, size int) []byte {
	header := file("sparse", 0)
	header.PAXRecords = map[string]string{
		"XXX.sparse.size":      fmt.Sprint(size),
		"XXX.sparse.numblocks": "1",
		"XXX.sparse.map":       fmt.Sprint(size, ",0"),
	}
	return bytes.ReplaceAll(archiveOf(t, header), []byte("XXX."), []byte("GNU."))
}

var modified = time.Date(2020, 1, 2, 3, 4, 5, 0, time.UTC)

func goodArchive(t testing.TB) []byte {
	return archiveOf(t,
		tar.Header{Name: "./d/", Mode: 0o3750, ModTime: modified},
		tar.Header{Name: "./d/run", Size: 1, Mode: 0o6755, ModTime: modified},
		link(tar.TypeLink, "hard", "./d/run"),
		link(tar.TypeLink, "hard", "hard"),
		link(tar.TypeSymlink, "up", "/etc"),
		file("old", 1),
		file("old", 2),
	)
}

func TestArchiveGoesInAndOut(t *testing.T) {
	tree, outer := newTree(t)
	check(t, CopyIn(t.Context(), tree, "/work/", bytes.NewReader(goodArchive(t)), writeLimit))

	var archive bytes.Buffer
	check(t, CopyOut(t.Context(), tree, "/work", &archive, readLimit))
	check(t, CopyIn(t.Context(), tree, "/a/b", &archive, writeLimit))

	const want = `d drwxr-x--- ""
d/run -rwxr-xr-x "x"
hard -rwxr-xr-x "x"
old -rw-r--r-- "xx"
up L--------- "/etc"`
	for _, dir := range []string{"/work", "/a/b"} {
		if got := describe(t, outer+"/root"+dir); got != want {
			t.Errorf("%s has\n%s", dir, got)
		}
	}

	for _, path := range []string{"/a/b/d", "/a/b/d/run"} {
		if info, _ := tree.Stat(path); !info.ModTime().Equal(modified) {
			t.Errorf("%s was modified at %v", path, info.ModTime())
		}
	}

	check(t, CopyOut(t.Context(), tree, "/work/old", &archive, readLimit))
	if header, err := tar.NewReader(&archive).Next(); err != nil || header.Name != "old" || header.Size != 2 {
		t.Errorf("the archive of one file has %+v, %v", header, err)
	}
}

type badArchive struct {
	data []byte
	want error
}

func badArchives(t testing.TB) map[string]badArchive {
	with := func(last ...tar.Header) []byte {
		return archiveOf(t, append([]tar.Header{file("old", 1), file("d/e/f", 600)}, last...)...)
	}
	whole := with()

	return map[string]badArchive{
		"empty":               {nil, fs.ErrInvalid},
		"no archive":          {bytes.Repeat([]byte("text"), 500), fs.ErrInvalid},
		"cut between entries": {whole[:1024], fs.ErrInvalid},
		"cut in a file":       {whole[:1800], fs.ErrInvalid},
		"absolute":            {with(file("/f", 1)), fs.ErrInvalid},
		"upwards":             {with(file("d/../../f", 1)), fs.ErrInvalid},
		"device":              {with(link(tar.TypeChar, "null", "")), fs.ErrInvalid},
		"FIFO":                {with(link(tar.TypeFifo, "fifo", "")), fs.ErrInvalid},
		"through its link":    {with(link(tar.TypeSymlink, "l", "/"), file("l/f", 1)), fs.ErrInvalid},
		"foreign hard link":   {with(link(tar.TypeLink, "l", "up")), fs.ErrInvalid},
		"file for directory":  {with(file("d", 1)), fs.ErrInvalid},
		"long name":           {with(file(strings.Repeat("n", 300), 1)), fs.ErrInvalid},
		"deep":                {with(file(strings.Repeat("d/", maxDepth)+"f", 1)), session.ErrLimit},
		"large":               {with(file("large", writeLimit.MaxBytes)), session.ErrLimit},
		"endless padding":     {append(with(), make([]byte, writeLimit.MaxBytes)...), session.ErrLimit},
		"sparse":              {sparseArchive(t, 1<<20), session.ErrLimit},
	}
}

func TestRefusedArchiveChangesNothing(t *testing.T) {
	for name, bad := range badArchives(t) {
		tree, outer := newTree(t)
		before := describe(t, outer)

		err := CopyIn(t.Context(), tree, "/work", bytes.NewReader(bad.data), writeLimit)
		if !errors.Is(err, bad.want) || errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("%s: %v; want %v", name, err, bad.want)
		}
		if after := describe(t, outer); after != before {
			t.Errorf("%s has left\n%.1000s", name, after)
		}
	}
}

func FuzzCopyIn(f *testing.F) {
	f.Add(goodArchive(f))
	f.Add(sparseArchive(f, 100))
	f.Add(archiveOf(f, file("up/f", 1)))
	for _, bad := range badArchives(f) {
		f.Add(bad.data[:min(len(bad.data), 8<<10)])
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		tree, outer := newTree(t)
		before := describe(t, outer)
		err := CopyIn(t.Context(), tree, "/work", bytes.NewReader(repairChecksums(data)), writeLimit)

		after := describe(t, outer)
		beside, _ := os.ReadDir(outer)
		if err != nil && after != before || len(beside) != 1 || strings.Contains(after, temporaryPrefix) {
			t.Errorf("after %v there is\n%s", err, after)
		}

		filepath.WalkDir(outer, func(path string, entry fs.DirEntry, _ error) error {
			if info, _ := entry.Info(); info.Mode()&^(fs.ModePerm|fs.ModeDir|fs.ModeSymlink) != 0 {
				t.Errorf("%s has the mode %v", path, info.Mode())
			}
			if entry.IsDir() { // or an ordinary user might not be able to remove it
				os.Chmod(path, 0o700)
			}
			return nil
		})
	})
}

// repairChecksums lets the fuzzer's changes of a header get past the parser.
func repairChecksums(data []byte) []byte {
	data = bytes.Clone(data)
	for rest := data; len(rest) >= 512; rest = rest[512:] {
		if string(rest[257:262]) != "ustar" {
			continue
		}

		sum := 0
		copy(rest[148:], "        ")
		for _, b := range rest[:512] {
			sum += int(b)
		}
		copy(rest[148:], fmt.Sprintf("%06o\x00", sum))
	}

	return data
}

func TestFileIsWrittenWholeOrNotAtAll(t *testing.T) {
	tree, outer := newTree(t)
	before := describe(t, outer)

	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	silent, feed := io.Pipe()
	defer feed.Close()

	for _, path := range []string{"/work/old", "/new/dir/f"} {
		broken := io.MultiReader(strings.NewReader("a part"), iotest.ErrReader(iotest.ErrTimeout))
		for want, err := range map[error]error{
			iotest.ErrTimeout: WriteFile(t.Context(), tree, path, broken, writeLimit),
			context.Canceled:  WriteFile(cancelled, tree, path, silent, writeLimit),
			session.ErrLimit:  WriteFile(t.Context(), tree, path, strings.NewReader("ab"), session.WriteOptions{MaxBytes: 1}),
			fs.ErrInvalid:     WriteFile(t.Context(), tree, path+"/", strings.NewReader(""), writeLimit),
		} {
			if !errors.Is(err, want) {
				t.Errorf("%s: %v; want %v", path, err, want)
			}
		}
	}
	if after := describe(t, outer); after != before {
		t.Fatalf("the failures have left\n%s", after)
	}

	check(t, tree.Symlink("/work/up/../work/old", "/link"))
	check(t, WriteFile(t.Context(), tree, "/link", strings.NewReader("new"), session.WriteOptions{MaxBytes: 3}))
	if got := describe(t, outer+"/root/work"); !strings.HasPrefix(got, `old -rw------- "new"`) {
		t.Errorf("a write through links has left\n%s", got)
	}
}

func TestReadsAreBounded(t *testing.T) {
	tree, outer := newTree(t)
	check(t, os.Truncate(outer+"/root/work/old", readLimit.MaxBytes+1))
	check(t, os.MkdirAll(outer+"/root"+strings.Repeat("/d", maxDepth+2), 0o755))

	var out bytes.Buffer
	for what, err := range map[string]error{
		"a file":      ReadFile(t.Context(), tree, "/work/old", &out, readLimit),
		"a directory": CopyOut(t.Context(), tree, "/work", &out, readLimit),
		"a deep tree": CopyOut(t.Context(), tree, "/d", io.Discard, session.ReadOptions{MaxBytes: 1 << 30}),
		"many names":  (&nameBudget{entries: MaxEntries}).take("/f"),
		"long names":  (&nameBudget{bytes: MaxNameBytes}).take("/f"),
	} {
		if !errors.Is(err, session.ErrLimit) || out.Len() > 0 {
			t.Errorf("%s: %v, after %d bytes", what, err, out.Len())
		}
	}
}
