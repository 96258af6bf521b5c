package podlog

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/internal/chans"
)

func openTestLog(t *testing.T, size int64, files int) *Handle {
	n := &Logs{Root: poddir.Root(t.TempDir()), FileSize: size, Files: files}
	log := n.openLog(logRef{"default/pod", 1, ""}, true)
	t.Cleanup(func() { log.Close() })
	if err := os.MkdirAll(log.dir, 0o755); err != nil {
		t.Fatal(err)
	}
	return log
}

func readWholeLog(t *testing.T, log *Handle) (all []byte) {
	for offset, buffer := int64(0), make([]byte, 5000); ; {
		data, at, err := log.readFrom(offset, buffer)
		if err != nil {
			t.Fatal(err)
		}
		if len(data) == 0 {
			return all
		}
		all, offset = append(all, data...), at+int64(len(data))
	}
}

// The writer has a descriptor of its own and takes no lock, like a process.
func TestRotationUnderAWriterLosesNothing(t *testing.T) {
	t.Run("here", checkRotationUnderAWriter)
	t.Run("tmpfs", func(t *testing.T) {
		if info, err := os.Stat("/dev/shm"); err != nil || info.Mode().Perm() != 0o777 {
			t.Skip("there is no /dev/shm")
		}
		t.Setenv("GOTMPDIR", "/dev/shm")
		checkRotationUnderAWriter(t)
	})
}

func checkRotationUnderAWriter(t *testing.T) {
	log := openTestLog(t, 8<<10, 1000)
	out, err := log.OpenFile()
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()

	out.Write(make([]byte, 8<<10))
	if collapseHead(out, 4<<10) != nil && punchHead(out, 4<<10) != nil {
		t.Skip("the file system cannot free a range")
	}

	out.Truncate(0)
	var want bytes.Buffer
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := range 30000 {
			line := fmt.Appendln(nil, i)
			want.Write(line)
			out.Write(line)
		}
	}()

	for more := true; more; {
		more = !chans.IsClosed(done)
		if log.Rotate() != nil {
			t.Error("the rotation failed")
		}
	}

	if got := readWholeLog(t, log); !bytes.Equal(got, want.Bytes()) || len(log.segments) != want.Len()/(8<<10) {
		t.Errorf("%d of %d bytes are in %d segments", len(got), want.Len(), len(log.segments))
	}

	log.Close() // as the next node process finds it
	log = log.logs.openLog(log.ref, true)
	defer log.Close()

	for range 2 {
		more := bytes.Repeat([]byte("again\n"), 2000)
		want.Write(more)
		log.Write(more)
		if !bytes.Equal(readWholeLog(t, log), want.Bytes()) {
			t.Errorf("opened again, it has %d of %d bytes", len(readWholeLog(t, log)), want.Len())
		}
	}

	out.Truncate(0)
	log.Write([]byte("truncated\n"))
	if !bytes.HasSuffix(readWholeLog(t, log), []byte("truncated\n")) {
		t.Error("what follows a truncation is not read")
	}
}

// A size below that of a block stands for a file system that cannot collapse.
func TestRotationByTruncation(t *testing.T) {
	log := openTestLog(t, 100, 4)
	var want []byte
	for i := range 500 {
		line := fmt.Appendln(nil, i)
		if _, err := log.Write(line); err != nil {
			t.Fatal(err)
		}
		want = append(want, line...)
	}

	log.Close()
	log = log.logs.openLog(log.ref, true)
	defer log.Close()

	log.Write([]byte("again\n"))
	files, _ := os.ReadDir(log.dir)

	got := readWholeLog(t, log)
	if len(files) != 4+1 || len(got) < 300 || !bytes.HasSuffix(append(want, "again\n"...), got) {
		t.Errorf("%d files have %q", len(files), got)
	}
}

// The node that serves a log does not rely on the other one to have checked the key.
func TestLogRequestIsValidatedWhereItIsServed(t *testing.T) {
	for _, r := range []Query{
		{Pod: "default/../../store"}, {Pod: "../x"},
		{Pod: "default/a", Tail: -1}, {Pod: "default/a", Stream: "stdin"},
	} {
		args, _ := json.Marshal(r)
		if _, err := new(Server).Accept("n2", args); err == nil {
			t.Errorf("%+v is accepted", r)
		}
	}
}
