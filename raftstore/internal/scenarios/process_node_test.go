//go:build unix

package scenarios

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// nodeEnv, if set, makes this process a node. It holds a subset of raftstore.Config.
const nodeEnv = "CLUSTERPARTS_SCENARIO_NODE"

type nodeConfig struct {
	Name, Dir, Listen string
	Join              []string
	HasFewFiles       bool // the process may open only 256
}

func TestMain(m *testing.M) {
	if spec := os.Getenv(nodeEnv); spec != "" {
		if err := runNodeProcess(spec); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}

	scale.RelaxCollector()
	leak.Main(m)
}

// command is a request to a node: a line of JSON on its standard input. The node writes a reply to its standard output.
type command struct {
	ID    int
	Op    string // put, get, list, hash; lock, fenced, lost, release: see process_lock_test.go
	Key   string
	Value int
	For   time.Duration
}

type reply struct {
	ID      int
	Outcome string // "": done; unknown, failed
	Text    string
	Value   int
	All     map[string]entry
	Hash    uint64
	Leading bool
}

type entry struct {
	Value   int
	Version uint64
}

// runNodeProcess is a node's main function. It ends with its standard input.
func runNodeProcess(spec string) error {
	var nc nodeConfig
	if err := json.Unmarshal([]byte(spec), &nc); err != nil {
		return err
	}

	if nc.HasFewFiles {
		if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 256, Max: 256}); err != nil {
			return err
		}
	}

	s, err := raftstore.Open(raftstore.Config{
		Name: nc.Name, Dir: nc.Dir, Listen: nc.Listen, Join: nc.Join, BootstrapExpect: 3,
		HeartbeatTimeout: 200 * time.Millisecond, SnapshotBytes: 32 << 10, SkipSurvivorWait: true,
	})
	if err != nil {
		return err
	}

	out := json.NewEncoder(os.Stdout)
	var mu sync.Mutex
	var wg sync.WaitGroup

	var held sync.Map
	in := bufio.NewScanner(os.Stdin)
	for in.Scan() {
		var c command
		if err := json.Unmarshal(in.Bytes(), &c); err != nil {
			return err
		}

		wg.Go(func() {
			r := runCommand(s, c, &held)
			mu.Lock()
			defer mu.Unlock()
			_ = out.Encode(r)
		})
	}

	err = s.Close()
	wg.Wait()
	return err
}

func runCommand(s *raftstore.Store, c command, held *sync.Map) reply {
	ctx, cancel := context.WithTimeout(context.Background(), c.For)
	defer cancel()

	r := reply{ID: c.ID}
	var err error
	switch c.Op {
	case "put":
		_, err = s.Put(ctx, c.Key, []byte(fmt.Sprint(c.Value)))
	case "get":
		var kv raftstore.KV
		kv, err = s.Get(ctx, c.Key)
		if errors.Is(err, raftstore.ErrNotFound) {
			err = nil
		}
		_, _ = fmt.Sscan(string(kv.Value), &r.Value)
	case "list":
		r.All = map[string]entry{}
		for kv, e := range s.Range(ctx, raftstore.Range{}) {
			if e != nil {
				err = e
				break
			}
			var v entry
			_, _ = fmt.Sscan(string(kv.Value), &v.Value)
			v.Version = kv.Version
			r.All[kv.Key] = v
		}
	case "hash": // at the revision that is the command's value, 0: the newest
		var at raftstore.Revision
		if err = s.WaitRevision(ctx, raftstore.Revision(c.Value)); err == nil {
			r.Hash, at, err = s.Hash(ctx, raftstore.Revision(c.Value))
		}
		r.Value = int(at)
	default:
		r.Value, err = runLockCommand(ctx, s, c, held)
	}

	r.Leading = s.Stats().Leading
	switch {
	case errors.Is(err, raftstore.ErrUnknownOutcome):
		r.Outcome = "unknown"
	case err != nil:
		r.Outcome, r.Text = "failed", err.Error()
	}

	return r
}

// nodeProcess is a node that runs as a child process.
type nodeProcess struct {
	cfg nodeConfig

	mu      sync.Mutex
	cmd     *exec.Cmd // nil: down
	in      io.WriteCloser
	ended   chan struct{}
	next    int
	waiting map[int]chan reply
	leading bool
}

func (n *nodeProcess) start() error {
	spec, err := json.Marshal(n.cfg)
	if err != nil {
		return err
	}

	cmd := exec.Command(os.Args[0], "-test.run=^$")
	cmd.Env = append(os.Environ(), nodeEnv+"="+string(spec))
	cmd.Stderr = os.Stderr

	in, err := cmd.StdinPipe()
	if err != nil {
		return err
	}

	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}

	if err := cmd.Start(); err != nil {
		return err
	}

	ended := make(chan struct{})
	n.mu.Lock()
	n.cmd, n.in, n.ended, n.waiting = cmd, in, ended, map[int]chan reply{}
	n.mu.Unlock()

	go func() { // ends with the process
		defer close(ended)
		lines := bufio.NewScanner(out)
		lines.Buffer(nil, 64<<20)

		for lines.Scan() {
			var r reply
			if json.Unmarshal(lines.Bytes(), &r) != nil {
				continue // cut off in the middle
			}

			n.mu.Lock()
			ch := n.waiting[r.ID]
			delete(n.waiting, r.ID)
			n.leading = r.Leading
			n.mu.Unlock()

			if ch != nil {
				ch <- r
			}
		}

		_ = cmd.Wait()
	}()

	return nil
}

// send sends a command, and waits for the answer or the node's end. Once it was sent, no answer means that the outcome
// is unknown.
func (n *nodeProcess) send(c command) reply {
	n.mu.Lock()
	if n.cmd == nil {
		n.mu.Unlock()
		return reply{Outcome: "failed", Text: "the node is down"}
	}

	n.next++
	c.ID = n.next
	ch, ended := make(chan reply, 1), n.ended
	n.waiting[c.ID] = ch

	b, err := json.Marshal(c)
	if err == nil {
		_, err = n.in.Write(append(b, '\n'))
	}
	n.mu.Unlock()

	if err != nil {
		return reply{Outcome: "unknown", Text: err.Error()} // some of it may have been read
	}

	select {
	case r := <-ch:
		return r
	case <-ended:
		select {
		case r := <-ch:
			return r
		default:
			return reply{Outcome: "unknown", Text: "the node has ended"}
		}
	}
}

func (n *nodeProcess) signal(s syscall.Signal) error { return n.cmd.Process.Signal(s) }

// kill sends SIGKILL and waits for the process to exit.
func (n *nodeProcess) kill() error {
	n.mu.Lock()
	cmd, ended := n.cmd, n.ended
	n.cmd, n.leading = nil, false
	n.mu.Unlock()
	err := cmd.Process.Kill()
	<-ended
	return err
}

// stop shuts the process down gracefully.
func (n *nodeProcess) stop() {
	n.mu.Lock()
	in, ended := n.in, n.ended
	up := n.cmd != nil
	n.cmd = nil
	n.mu.Unlock()
	if up {
		_ = in.Close()
		<-ended
	}
}

func (n *nodeProcess) leads() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cmd != nil && n.leading
}
