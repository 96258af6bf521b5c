package podlog

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func testPod(restarts int) *workload.Pod {
	return &workload.Pod{
		Namespace: "default",
		Name:      "pod",
		Status:    workload.PodStatus{Placement: 1, Restarts: restarts},
	}
}

// beginRun returns the keeper's side of a run.
func beginRun(t *testing.T, log *Handle, restarts int) *crilog.Writer {
	check(t, log.logs.Root.Record(testPod(restarts)))
	target, err := log.RecordTarget(testPod(restarts))
	check(t, err)

	w := crilog.NewWriter(target)
	t.Cleanup(w.Close)
	return w
}

func appendTo(text *strings.Builder) func([]byte) error {
	return func(data []byte) error {
		text.Write(data)
		return nil
	}
}

func readLog(t *testing.T, log *Handle, q Query) string {
	t.Helper()
	var text strings.Builder
	check(t, log.readOnce(q, appendTo(&text)))
	return text.String()
}

func expectLog(t *testing.T, log *Handle, q Query, want string) {
	t.Helper()
	if got := readLog(t, log, q); got != want {
		t.Errorf("%+v gives %d bytes, %.300q; want %d, %.300q", q, len(got), got, len(want), want)
	}
}

func lastLines(text string, count int) string {
	lines := slices.Collect(strings.Lines(text))
	return strings.Join(lines[max(len(lines)-count, 0):], "")
}

func TestOptionsAreExactForRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, began := openTestLog(t, 1<<20, 3), time.Now()
		w := beginRun(t, log, 0)
		w.Write(crilog.Stdout, []byte("old\ncut"))
		w.Close()
		log.MarkEndOfRun()

		w = beginRun(t, log, 1)
		time.Sleep(time.Second)
		w.Write(crilog.Stdout, []byte("name? "))
		time.Sleep(time.Second)
		w.Write(crilog.Stderr, []byte("warning\n"))
		time.Sleep(time.Nanosecond)
		w.Write(crilog.Stdout, []byte("ann\nlast\n"))

		expectLog(t, log, Query{}, "old\ncut\nwarning\nname? ann\nlast\n")
		expectLog(t, log, Query{Tail: 2}, "name? ann\nlast\n")
		expectLog(t, log, Query{Stream: "stderr", Tail: 1}, "warning\n")
		expectLog(t, log, Query{Stream: "stdout", Tail: 3}, "cut\nname? ann\nlast\n")
		expectLog(t, log, Query{Previous: true}, "old\ncut")
		expectLog(t, log, Query{Previous: true, Tail: 1}, "cut")
		expectLog(t, log, Query{Since: began.Add(2 * time.Second)}, "warning\nlast\n")
		expectLog(t, log, Query{Since: began.Add(2*time.Second + 1)}, "last\n")
		expectLog(t, log, Query{Timestamps: true, Tail: 3}, "2000-01-01T00:00:02.000000000Z warning\n"+
			"2000-01-01T00:00:01.500000000Z name? ann\n2000-01-01T00:00:02.000000001Z last\n")

		if got := log.EndOfLastRun(5); got != "d\ncut" {
			t.Errorf("the last run ends with %q", got)
		}
	})
}

func TestTailCountsLinesAndNotRecords(t *testing.T) {
	log := openTestLog(t, 256<<10, 100)
	w := beginRun(t, log, 0)
	long := strings.Repeat("x", 3*crilog.MaxText)
	for i := range 60 {
		w.Write(crilog.Stdout, []byte(long))
		w.Write(crilog.Stderr, fmt.Appendln(nil, "error", i))
		w.Write(crilog.Stdout, fmt.Appendln(nil, i))
	}

	all := readLog(t, log, Query{})
	if want := "error 59\n" + long + "59\n"; !strings.HasSuffix(all, want) {
		t.Errorf("the log ends with %q", all[len(all)-50:])
	}

	for _, tail := range []int{1, 2, 5, 50, 119, 1000} {
		expectLog(t, log, Query{Tail: tail}, lastLines(all, tail))
	}
}

func TestFollowerGetsAPromptAndNoMixedLine(t *testing.T) {
	need.RemovalOfOpenFiles(t)

	synctest.Test(t, func(t *testing.T) {
		log := openTestLog(t, 1<<20, 3)
		var text strings.Builder
		r := log.newReader(Query{Follow: true}, appendTo(&text))
		defer r.close()

		expectAfterASecond := func(want string) {
			t.Helper()
			for range time.Second / PollInterval {
				check(t, r.sendNews(false))
				time.Sleep(PollInterval)
			}
			if text.String() != want {
				t.Errorf("the follower has %q; want %q", &text, want)
			}
		}

		expectAfterASecond("")
		w := beginRun(t, log, 0)
		w.Write(crilog.Stdout, []byte("name? "))
		expectAfterASecond("name? ")
		w.Write(crilog.Stdout, []byte("ann\nage? "))
		expectAfterASecond("name? ann\nage? ")
		w.Write(crilog.Stderr, []byte("warning\n"))
		expectAfterASecond("name? ann\nage? \nwarning\n")

		// The next pod with that key gets the directory.
		w.Write(crilog.Stdout, []byte("bye\n"))
		check(t, log.logs.Root.Remove("default/pod"))
		next := testPod(0)
		next.Status.Placement++
		check(t, log.logs.Root.Record(next))
		target, err := log.RecordTarget(next)
		check(t, err)

		w = crilog.NewWriter(target)
		defer w.Close()
		w.Write(crilog.Stdout, []byte("of another pod\n"))
		expectAfterASecond("name? ann\nage? \nwarning\nbye\n")
	})
}

// The directory was written by the release e26a5092, with files of 4 KiB. Its pod has printed what looks like records.
func TestLogOfAnEarlierReleaseGoesOnInRecords(t *testing.T) {
	log := openTestLog(t, 4<<10, 5)
	check(t, os.CopyFS(log.dir, os.DirFS("testdata/e26a5092")))
	check(t, log.logs.Root.Record(testPod(1)))

	var first, second string
	for i := range 200 {
		first += fmt.Sprintf("2020-01-01T00:00:00.000000000Z stdout P line %d\n", i)
	}
	second = "2020-01-01T00:00:00.000000000Z stderr F second run\n"

	expectLog(t, log, Query{}, first+second)
	expectLog(t, log, Query{Previous: true}, first)
	expectLog(t, log, Query{Stream: "stdout", Tail: 1, Timestamps: true}, "2021-01-01T00:03:20.000000000Z "+second)
	expectLog(t, log, Query{Since: time.Date(2021, 1, 1, 0, 3, 19, 0, time.UTC)}, lastLines(first+second, 2))

	// A new keeper takes the run over, the node goes back to that release, and is upgraded again.
	w := beginRun(t, log, 1)
	w.Write(crilog.Stdout, []byte("upgraded\n"))
	writeNow(t, log, "gone back\n")
	w.Write(crilog.Stderr, []byte("upgraded again\n"))
	second += "upgraded\ngone back\nupgraded again\n"

	for _, tail := range []int{0, 1, 2, 3, 4, 100} {
		want := first + second
		if tail > 0 {
			want = lastLines(want, tail)
		}
		expectLog(t, log, Query{Tail: tail}, want)
	}

	expectLog(t, log, Query{Previous: true}, first)
	log.MarkEndOfRun()
	expectLog(t, log, Query{Previous: true}, second)
}

// writeNow gives the bytes a time that is finer than the kernel's clock of files.
func writeNow(t *testing.T, log *Handle, text string) {
	writeAt(t, log, 0, text)
	check(t, os.Chtimes(filepath.Join(log.dir, logFile), time.Time{}, time.Now()))
}

func TestRunsNeverGoBack(t *testing.T) {
	log := openTestLog(t, 1<<20, 3)
	beginRun(t, log, 3).Write(crilog.Stdout, []byte("earlier\n"))
	beginRun(t, log, 2).Write(crilog.Stdout, []byte("later\n"))
	expectLog(t, log, Query{}, "earlier\nlater\n")
}

// FuzzRecords takes its input once as what a container writes, and once as the content of a file.
func FuzzRecords(f *testing.F) {
	const header = "2020-01-01T00:00:00.000000000Z "
	f.Add([]byte("one\ntwo\r\n\nthree"), uint8(3), uint8(2))
	const damaged = header + "stdout P a\n" + header + "stderr F b\n\x00\n" + header + "stdout F c\n" + header + "std"
	f.Add([]byte(damaged), uint8(40), uint8(1))

	f.Fuzz(func(t *testing.T, data []byte, chunk, tail uint8) {
		log := openTestLog(t, 4<<10, 1<<20)
		w := beginRun(t, log, 0)
		for part := range slices.Chunk(data, int(chunk)+1) {
			w.Write(crilog.Stdout, part)
			w.Write(crilog.Stderr, part[1:])
		}
		w.Close()
		expectLog(t, log, Query{Stream: "stdout"}, string(data))

		check(t, os.WriteFile(filepath.Join(log.recordsPath(), "1.log"), data, 0o600))
		all := readLog(t, log, Query{Timestamps: true})
		expectLog(t, log, Query{Timestamps: true, Tail: int(tail) + 1}, lastLines(all, int(tail)+1))
	})
}
