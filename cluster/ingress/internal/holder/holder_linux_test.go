package holder

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func skipUnlessDescriptorsCanBeTaken(t *testing.T) {
	scope, _ := os.ReadFile("/proc/sys/kernel/yama/ptrace_scope")
	if level := strings.TrimSpace(string(scope)); level == "3" || level > "0" && os.Geteuid() != 0 {
		t.Skip("Yama does not let this user take a descriptor from another process")
	}

	// A kernel that has the call, and permits it, complains of the descriptor.
	if _, err := unix.PidfdGetfd(-1, 0, 0); !errors.Is(err, unix.EBADF) {
		t.Skip("the system does not offer pidfd_getfd:", err)
	}
}

// newSet stands for one run of a program.
func newSet(t *testing.T, dir string, limit time.Duration) *Set {
	skipUnlessDescriptorsCanBeTaken(t)

	log := slog.New(slog.NewTextHandler(t.Output(), nil))
	s := New(Config{Dir: dir, Limit: limit, Network: clusterparts.SystemNetwork{}, Logger: log})
	t.Cleanup(func() {
		s.Close()
		_ = ReleaseAll(dir)
	})

	return s
}

// leaveSocket returns the address and the holder of a socket whose program has ended.
func leaveSocket(t *testing.T, dir string, limit time.Duration) (addr string, holder record) {
	s := newSet(t, dir, limit)
	socket := must(s.Listen(t.Context(), "127.0.0.1:0"))
	addr = socket.Addr().String()

	holder = readRecord(s.path(recordName(addr)))
	if !holder.isAlive() {
		t.Fatal("the socket has no holder")
	}

	s.Close()
	socket.Close()
	return addr, holder
}

func awaitEnd(t *testing.T, holder record) {
	for deadline := time.Now().Add(3 * time.Minute); holder.isAlive(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the holder does not end")
		}
	}
}

func TestAConnectionWaitsForTheNextProgram(t *testing.T) {
	dir := t.TempDir()
	addr, holder := leaveSocket(t, dir, time.Hour)

	for run := range 2 {
		client := must(net.Dial("tcp", addr))
		fmt.Fprint(client, run)
		client.Close()
		time.Sleep(pollInterval / 2) // the holder has begun to count

		s := newSet(t, dir, time.Hour)
		must(s.Check(t.Context(), addr))()
		if !s.HasInherited() {
			t.Error("nothing is inherited")
		}

		socket := must(s.Listen(t.Context(), addr))
		s.ReleaseUnclaimed()

		patience := time.AfterFunc(2*time.Minute, func() { socket.Close() })
		accepted := must(socket.Accept())
		patience.Stop()

		if got := string(must(io.ReadAll(accepted))); got != fmt.Sprint(run) {
			t.Errorf("run %d has read %q", run, got)
		}
		accepted.Close()

		// Close interrupts Accept only if the socket has stayed non-blocking.
		s.Keep()
		time.AfterFunc(10*time.Millisecond, func() { socket.Close() })
		if _, err := socket.Accept(); err == nil {
			t.Error("a connection from nowhere")
		}
		s.Close()
	}

	if holder.isAlive() {
		t.Error("the first holder still runs")
	}
}

func TestAHolderEndsByItself(t *testing.T) {
	t.Run("at its limit", func(t *testing.T) {
		_, holder := leaveSocket(t, t.TempDir(), pollInterval)
		awaitEnd(t, holder)
	})

	t.Run("when its directory goes", func(t *testing.T) {
		dir := t.TempDir()
		_, holder := leaveSocket(t, dir, time.Hour)
		t.Cleanup(holder.end)

		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
		awaitEnd(t, holder)
	})
}

func TestASocketThatIsNotNeededIsFreed(t *testing.T) {
	for name, free := range map[string]func(t *testing.T, dir, addr string){
		"unclaimed": func(t *testing.T, dir, _ string) { newSet(t, dir, time.Hour).ReleaseUnclaimed() },
		"all":       func(_ *testing.T, dir, _ string) { _ = ReleaseAll(dir) },
		"closed": func(t *testing.T, dir, addr string) {
			must(newSet(t, dir, time.Hour).Listen(t.Context(), addr)).Close()
		},
		"no more limit": func(t *testing.T, dir, addr string) {
			must(newSet(t, dir, 0).Listen(t.Context(), addr)).Close()
		},
		"in the way": func(t *testing.T, dir, addr string) {
			everywhere := strings.TrimPrefix(addr, "127.0.0.1")
			if release, err := newSet(t, dir, 0).Check(t.Context(), everywhere); err == nil {
				release()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			addr, holder := leaveSocket(t, dir, time.Hour)
			free(t, dir, addr)

			if records, _ := os.ReadDir(dir); holder.isAlive() || len(records) > 0 {
				t.Errorf("the holder runs: %v; records: %v", holder.isAlive(), records)
			}
		})
	}
}

func TestARecordEndsNoOtherProcess(t *testing.T) {
	_, other := leaveSocket(t, t.TempDir(), time.Hour)

	reused := other
	reused.Inode++
	reused.end()

	if !other.isAlive() {
		t.Error("a process with the same ID and another file was ended")
	}
}

func TestASocketServesAlthoughItsRecordCannotBeWritten(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	s := newSet(t, filepath.Join(file, "held"), time.Hour)
	socket := must(s.Listen(t.Context(), "127.0.0.1:0"))
	defer socket.Close()

	must(net.Dial("tcp", socket.Addr().String())).Close()
	if s.Key() != nil {
		t.Error("there is a key that nothing holds")
	}
}

func TestTheKeySurvivesARestartInMemory(t *testing.T) {
	dir := t.TempDir()
	first := newSet(t, dir, time.Hour)
	key := first.Key()
	first.Close()

	second := newSet(t, dir, time.Hour)
	if len(key) != KeySize || !bytes.Equal(second.Key(), key) {
		t.Errorf("the keys are %x and %x", key, second.Key())
	}

	second.ForgetKey()
	if bytes.Equal(second.Key(), key) {
		t.Error("the key is not forgotten")
	}
}
