package podlog

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"testing"

	"github.com/clusterparts/clusterparts/internal/chans"
	"golang.org/x/sys/unix"
)

func onEachFileSystem(t *testing.T, test func(*testing.T)) {
	t.Run("here", test)
	t.Run("tmpfs", func(t *testing.T) {
		if info, err := os.Stat("/dev/shm"); err != nil || info.Mode().Perm() != 0o777 {
			t.Skip("there is no /dev/shm")
		}
		t.Setenv("GOTMPDIR", "/dev/shm")
		test(t)
	})
}

// writeAndRotate shares nothing with the node but the files, like another process.
func writeAndRotate(t *testing.T, out *os.File, r Rotation, data []byte) {
	out.Write(data)
	if err := r.Try(); err != nil && !errors.Is(err, unix.EWOULDBLOCK) {
		t.Error(err)
	}
}

func TestReaderFollowsTheRotationsOfAWriter(t *testing.T) {
	onEachFileSystem(t, func(t *testing.T) {
		log := openTestLog(t, 8<<10, 1000)
		out, err := log.OpenFile()
		if err != nil {
			t.Fatal(err)
		}
		defer out.Close()

		var want, got []byte
		done := make(chan struct{})
		go func() {
			defer close(done)
			for i := range 200 {
				line := fmt.Appendf(nil, "%1000d\n", i)
				want = append(want, line...)
				writeAndRotate(t, out, log.Rotation(), line)
			}
		}()

		for buffer := make([]byte, 700); ; {
			last := chans.IsClosed(done)
			data, at, err := log.readFrom(int64(len(got)), buffer)
			if err != nil || at != int64(len(got)) {
				t.Errorf("reading at %d gives offset %d: %v", len(got), at, err)
			}
			got = append(got, data...)
			if t.Failed() || last && len(data) == 0 {
				break
			}
		}

		<-done
		if !bytes.Equal(got, want) {
			t.Errorf("%d of %d bytes were read, or other ones", len(got), len(want))
		}
	})
}

func TestNodeFindsTheEndAfterAWriterHasDroppedSegments(t *testing.T) {
	onEachFileSystem(t, func(t *testing.T) {
		log := openTestLog(t, 8<<10, 3)
		out, err := log.OpenFile()
		if err != nil {
			t.Fatal(err)
		}
		defer out.Close()

		var all []byte
		for round, lines := range []int{50, 9, 100, 1} {
			for i := range lines {
				line := fmt.Appendf(nil, "%d %1000d\n", round, i)
				all = append(all, line...)
				writeAndRotate(t, out, log.Rotation(), line)
			}

			start, end, err := log.bounds()
			if err != nil || end != int64(len(all)) || end-start < 16<<10 || end-start > 28<<10 ||
				!bytes.Equal(readWholeLog(t, log), all[start:]) {
				t.Fatalf("round %d: of %d bytes it has %d to %d, or other ones: %v", round, len(all), start, end, err)
			}
		}
	})
}

func TestWriterDoesNotWaitForAStalledNode(t *testing.T) {
	log := openTestLog(t, 8<<10, 3)
	log.Write([]byte("first\n"))
	defer log.lockFiles()()
	if err := log.Rotation().Try(); !errors.Is(err, unix.EWOULDBLOCK) {
		t.Error(err)
	}
}
