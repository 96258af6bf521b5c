package crilog

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newTarget(t *testing.T) Target { return Target{Dir: t.TempDir(), FileSize: 1 << 20, Files: 5} }

func newReader(t *testing.T, dir string) *Reader {
	r := &Reader{Dir: dir}
	t.Cleanup(r.Close)
	return r
}

// readNews returns the text of the new records, and the number of gaps among them.
func readNews(t *testing.T, r *Reader) (text string, gaps int) {
	t.Helper()
	check(t, r.Refresh())

	var all strings.Builder
	for {
		record, err := r.Peek()
		check(t, err)
		if record == nil {
			return all.String(), gaps
		}
		if r.FollowsGap() {
			gaps++
		}

		all.Write(record.Text)
		r.Advance()
	}
}

func readAll(t *testing.T, dir string) string {
	t.Helper()
	text, _ := readNews(t, newReader(t, dir))
	return text
}

func expectFile(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); string(got) != want {
		t.Errorf("%s has %.300q, %v; want %.300q", filepath.Base(path), got, err, want)
	}
}

func listNames(t *testing.T, dir string) (names []string) {
	entries, err := os.ReadDir(dir)
	check(t, err)
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return names
}

func numberedLines(from, to int) string {
	var lines strings.Builder
	for i := from; i < to; i++ {
		fmt.Fprintln(&lines, i)
	}
	return lines.String()
}

const atStart = "2000-01-01T00:00:00.000000000Z " // of a bubble

func TestWriterMakesWholeLinesOfEachStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		target := newTarget(t)
		full := strings.Repeat("x", MaxText)

		w := NewWriter(target)
		w.Write(Stdout, []byte(`{"request":6`))
		w.Write(Stderr, []byte("{\"warning\":2}\n\n"))
		w.Write(Stdout, []byte("47}\nterminal\r\n"+full+"\n"+full+full+"y\nlast"))
		w.Close()
		w.Close()
		w.Write(Stdout, []byte("too late\n"))

		want := []string{
			`stderr F {"warning":2}`, "stderr F ", `stdout F {"request":647}`, "stdout F terminal\r",
			"stdout F " + full, "stdout P " + full, "stdout P " + full, "stdout F y", "stdout P last",
		}
		expectFile(t, target.current(), atStart+strings.Join(want, "\n"+atStart)+"\n")
	})
}

func TestPromptIsWrittenSoonAndABlockIsNoPrompt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		target := newTarget(t)
		w := NewWriter(target)
		defer w.Close()

		block := strings.Repeat("x", blockBytes)
		w.Write(Stderr, []byte(block))
		for range 5 { // more of a line does not put it off
			w.Write(Stdout, []byte("."))
			time.Sleep(PromptDelay / 5)
		}
		synctest.Wait()
		expectFile(t, target.current(), "2000-01-01T00:00:00.500000000Z stdout P .....\n")

		time.Sleep(blockDelay)
		if got := readAll(t, target.Dir); got != "....."+block {
			t.Errorf("the log has %d bytes", len(got))
		}
	})
}

func TestRotationRenamesAndCutsNoLine(t *testing.T) {
	need.RemovalOfOpenFiles(t)

	target := newTarget(t)
	target.FileSize, target.Files = 256<<10, 3
	line := strings.Repeat("x", MaxText+100) + "\n"

	w := NewWriter(target)
	defer w.Close()

	first, err := os.Open(target.current()) // as a shipper holds it
	check(t, err)
	defer first.Close()

	w.Write(Stdout, []byte(strings.Repeat(line, 20)))
	if names := listNames(t, target.Dir); len(names) != 2 || !isFileAt(first, filepath.Join(target.Dir, names[1])) {
		t.Errorf("the first file is not the second of %q", names)
	}

	w.Write(Stdout, []byte(strings.Repeat(line, 200)))
	names := listNames(t, target.Dir)
	if !regexp.MustCompile(`^0\.log( 0\.log\.\d{8}-\d{6}){2}$`).MatchString(strings.Join(names, " ")) {
		t.Errorf("the files are %q", names)
	}

	for _, name := range names {
		data, _ := os.ReadFile(filepath.Join(target.Dir, name))
		if !bytes.HasSuffix(data, []byte(" F "+line[MaxText:])) || int64(len(data)) > target.FileSize*9/8 {
			t.Errorf("%s has %d bytes, and ends with %q", name, len(data), data[max(len(data)-150, 0):])
		}
	}
}

func TestRunsShareTheBounds(t *testing.T) {
	need.RemovalOfOpenFiles(t)

	target := newTarget(t)
	target.FileSize, target.Files = 4<<10, 2
	logRuns := func(count int, text string) {
		for range count {
			w := NewWriter(target)
			w.Write(Stdout, []byte(text))
			w.Close()
			target.Run++
		}
	}

	logRuns(30, "short\n")
	if got := readAll(t, target.Dir); got != strings.Repeat("short\n", keptRuns) || LastRun(target.Dir) != 29 {
		t.Errorf("the log has %q", got)
	}

	logRuns(3, strings.Repeat("x", 3000)+"\n")
	if names := listNames(t, target.Dir); !slices.Equal(names, []string{"31.log", "32.log"}) {
		t.Errorf("the files are %q", names)
	}
}

func TestFollowerLosesNothingUnderRotations(t *testing.T) {
	need.RemovalOfOpenFiles(t)

	target := newTarget(t)
	target.FileSize, target.Files = 4<<10, 1000
	const runs, lines = 3, 4000

	done := make(chan struct{})
	go func() {
		defer close(done)
		for run := range runs {
			own := target
			own.Run = run

			w := NewWriter(own)
			for i := range lines {
				w.Write(Stdout, fmt.Appendln(nil, run*lines+i))
			}
			w.Close()
		}
	}()

	var got strings.Builder
	r := newReader(t, target.Dir)
	for more := true; more; {
		more = !chans.IsClosed(done)
		text, gaps := readNews(t, r)
		got.WriteString(text)
		if gaps > 0 {
			t.Error("the reader has seen a gap")
		}
	}

	if want := numberedLines(0, runs*lines); got.String() != want {
		t.Errorf("the follower has %d bytes; want %d", got.Len(), len(want))
	}
}

func TestFollowerThatFallsBehindGoesOnWithTheOldestFile(t *testing.T) {
	need.RemovalOfOpenFiles(t)

	target := newTarget(t)
	target.FileSize, target.Files = 4<<10, 3
	w := NewWriter(target)
	defer w.Close()

	r := newReader(t, target.Dir)
	readNews(t, r)
	w.Write(Stdout, []byte(numberedLines(0, 2000)))

	got, gaps := readNews(t, r)
	if !strings.HasPrefix(got, numberedLines(0, 90)) || !strings.HasSuffix(got, readAll(t, target.Dir)) || gaps != 1 {
		t.Errorf("with %d gaps it has read %q", gaps, got)
	}
}

func TestLogGoesOnAfterAnOperatorHasMadeRoom(t *testing.T) {
	need.RemovalOfOpenFiles(t)

	for name, makeRoom := range map[string]func(string) error{
		"remove":   os.Remove,
		"truncate": func(path string) error { return os.Truncate(path, 0) },
	} {
		synctest.Test(t, func(t *testing.T) {
			target := newTarget(t)
			target.FileSize = 4 << 10
			w := NewWriter(target)
			defer w.Close()

			r := newReader(t, target.Dir)
			w.Write(Stdout, []byte(numberedLines(0, 250)))
			readNews(t, r)
			check(t, makeRoom(target.current()))
			between, _ := readNews(t, r)

			time.Sleep(checkInterval)
			w.Write(Stdout, []byte("later\n"))
			if got, _ := readNews(t, r); between+got != "later\n" {
				t.Errorf("after %s, a follower reads %q and %q", name, between, got)
			}
		})
	}
}

func TestDamageOfACrashHidesNoLaterRecord(t *testing.T) {
	for damage, want := range map[string]string{
		atStart[:15]:                    "before\nafter\n",
		atStart + "stdout F hal":        "before\nhal\nafter\n",
		strings.Repeat("\x00", 200<<10): "before\nafter\n",
	} {
		target := newTarget(t)
		check(t, os.WriteFile(target.current(), []byte(atStart+"stdout F before\n"+damage), 0o600))
		if got := readAll(t, target.Dir); got != "before\n" {
			t.Errorf("with %.50q, the log has %q", damage, got)
		}

		w := NewWriter(target)
		w.Write(Stdout, []byte("after\n"))
		w.Close()
		if got := readAll(t, target.Dir); got != want {
			t.Errorf("after %.50q, the log has %q", damage, got)
		}
	}
}

// A pod that mounts /var/log can make links there.
func TestLinksAreNeitherWrittenNorRead(t *testing.T) {
	target, other := newTarget(t), filepath.Join(t.TempDir(), "other")
	const text = atStart + "stdout F of another\n"
	check(t, os.WriteFile(other, []byte(text), 0o600))
	need.Symlink(t, other, target.current())
	check(t, os.WriteFile(target.current()+".20000101-000000", nil, 0o600))

	w := NewWriter(target)
	w.Write(Stdout, []byte("own\n"))
	w.Close()

	expectFile(t, other, text)
	if got := readAll(t, target.Dir); got != "" {
		t.Errorf("the log has %q", got)
	}
}

func BenchmarkWriter(b *testing.B) {
	w := NewWriter(Target{Dir: b.TempDir(), FileSize: 10 << 20, Files: 2})
	defer w.Close()

	chunk := bytes.Repeat([]byte(strings.Repeat("x", 99)+"\n"), 300)
	b.SetBytes(int64(len(chunk)))
	for b.Loop() {
		w.Write(Stdout, chunk)
	}
}
