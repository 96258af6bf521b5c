package upgradetest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const patience = 2 * time.Minute // only a hang takes that long

// config has fields of cluster.Config.
type config map[string]any

type site struct {
	t                    *testing.T
	programs, dir, certs string
	nodes                map[string]*node
	stopLoad             func()
	pods                 string // their range
	requests, writes     atomic.Int64
}

type node struct {
	host    string
	process *exec.Cmd
	written []string // acknowledged; only its load uses it until that has stopped

	mu      sync.RWMutex // held during a call of the load, so that the node is not stopped in one
	isReady bool
}

// newSite needs a number that no other test has, since the pods of those run on.
func newSite(t *testing.T, number int) *site {
	s := &site{
		t:        t,
		programs: os.Getenv("CLUSTERPARTS_NODES"),
		dir:      t.TempDir(),
		nodes:    map[string]*node{},
		stopLoad: func() {},
	}
	if s.programs == "" {
		t.Skip("testdata/run builds the nodes and runs it")
	}

	s.pods = fmt.Sprintf("127.%d.0.0/16", number)
	s.check(os.Symlink(filepath.Join(s.programs, "last-release"), filepath.Join(s.dir, "pod")))
	for i, name := range slices.Concat(servers, workers) {
		s.nodes[name] = &node{host: fmt.Sprintf("127.0.%d.%d", number, i+1)}
	}

	t.Cleanup(func() {
		s.stopLoad()
		for name := range s.nodes {
			s.killNodes(name)
			if t.Failed() {
				t.Logf("%s:\n%s", name, s.readFile(name+".log"))
			}
		}
	})

	return s
}

func (s *site) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) await(what string, isSo func() bool) {
	s.t.Helper()
	for began := time.Now(); !isSo(); time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > patience || s.t.Failed() {
			s.t.Fatal("it does not happen that ", what)
		}
	}
}

// readFile returns "" if there is none.
func (s *site) readFile(name string) string {
	data, _ := os.ReadFile(filepath.Join(s.dir, name))
	return string(data)
}

func (s *site) writeFile(name string, data []byte) {
	path := filepath.Join(s.dir, name)
	s.check(errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, data, 0o600)))
}

func (s *site) certifyServers() {
	ca, err := certs.NewAuthority("test", 24*time.Hour)
	s.check(err)
	root, _, err := ca.PEM()
	s.check(err)
	s.writeFile("ca.crt", root)

	for _, name := range servers {
		cert, key, err := ca.Issue(name, 24*time.Hour)
		s.check(err)
		s.writeFile(name+".crt", cert)
		s.writeFile(name+".key", key)
	}

	s.certs = s.dir
}

func (s *site) startNode(name, version string, more config) {
	n, certDir := s.nodes[name], ""
	var join []string
	for _, server := range servers {
		join = append(join, s.nodes[server].host+":7000")
		if server == name {
			certDir = s.certs
		}
	}

	cfg := config{
		"Name":       name,
		"Dir":        filepath.Join(s.dir, name),
		"Listen":     n.host + ":7000",
		"Join":       join,
		"Insecure":   s.certs == "",
		"PodNetwork": config{"Pods": []string{s.pods}},
	}

	maps.Copy(cfg, more)
	text, err := json.Marshal(cfg)
	s.check(err)
	log, err := os.OpenFile(filepath.Join(s.dir, name+".log"), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	s.check(err)
	defer log.Close()

	n.process = exec.Command(filepath.Join(s.programs, version), string(text), n.host+":7001", certDir)
	n.process.Dir, n.process.Stderr = s.dir, log
	s.check(n.process.Start())
}

func (n *node) setReady(is bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.isReady = is
}

func (s *site) awaitReady(names ...string) {
	s.t.Helper()
	for _, name := range names {
		s.await(name+" is ready", func() bool { _, err := s.call(name, "name"); return err == nil })
		s.nodes[name].setReady(true)
	}
}

func (s *site) shutDownNode(name string) {
	n := s.nodes[name]
	n.setReady(false)
	s.check(errors.Join(n.process.Process.Signal(syscall.SIGTERM), n.process.Wait()))
}

func (s *site) killNodes(names ...string) {
	for _, name := range names {
		s.nodes[name].setReady(false)
	}
	for _, name := range names {
		if p := s.nodes[name].process; p != nil && p.Process != nil {
			_, _ = p.Process.Kill(), p.Wait() // it may have ended
		}
	}
}

// client repeats no request, as it would on a connection that was used before.
var client = http.Client{Timeout: patience, Transport: &http.Transport{DisableKeepAlives: true}}

func (s *site) call(name, path string) (string, error) {
	r, err := client.Get("http://" + s.nodes[name].host + ":7001/" + path)
	if err != nil {
		return "", err
	}
	defer r.Body.Close()

	body, err := io.ReadAll(r.Body)
	if r.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s on %s: %s", path, name, body)
	}

	return string(body), err
}

func (s *site) mustCall(name, path string) string {
	s.t.Helper()
	result, err := s.call(name, path)
	s.check(err)
	return result
}

// startLoad sends requests through each node, and writes through each server, from when it is ready until it is told to
// stop.
func (s *site) startLoad() {
	ctx, cancel := context.WithCancel(s.t.Context())
	var wg sync.WaitGroup
	s.stopLoad = func() { cancel(); wg.Wait() }
	for name, n := range s.nodes {
		repeat := func(send func() error) {
			for retry.Sleep(ctx, 5*time.Millisecond) {
				if err := n.ifReady(send); err != nil {
					s.t.Errorf("at %s: %v", time.Now().Format(time.TimeOnly), err)
					return
				}
			}
		}

		wg.Go(func() { repeat(func() error { return s.sendRequest(name) }) })
		if slices.Contains(servers, name) {
			wg.Go(func() { repeat(func() error { return s.sendWrite(name) }) })
		}
	}
}

func (n *node) ifReady(send func() error) error {
	n.mu.RLock()
	defer n.mu.RUnlock()
	if !n.isReady {
		return nil
	}
	return send()
}

func (s *site) sendRequest(name string) error {
	answer, err := s.call(name, "request")
	s.requests.Add(1)
	if err == nil && !strings.Contains(answer, " web-") {
		err = fmt.Errorf("the answer through %s is %q", name, answer)
	}
	return err
}

func (s *site) sendWrite(name string) error {
	n, key := s.nodes[name], fmt.Sprint(s.writes.Add(1))
	_, err := s.call(name, "put?"+key)
	if err == nil {
		n.written = append(n.written, key)
	}
	return err
}

func (s *site) awaitLoad() {
	s.t.Helper()
	requests, writes := s.requests.Load(), s.writes.Load()
	s.await("the load goes on", func() bool { return s.requests.Load() > requests+200 && s.writes.Load() > writes+200 })
}

func (s *site) expectNothingLost() {
	s.stopLoad()
	for _, server := range servers {
		stored := strings.Fields(s.mustCall(server, "values")) // in the order of their keys
		for name, n := range s.nodes {
			for _, key := range n.written {
				if _, found := slices.BinarySearch(stored, key); !found {
					s.t.Fatalf("%s lacks the write %s, which %s has acknowledged", server, key, name)
				}
			}
		}
	}

	s.t.Logf("%d requests, %d writes", s.requests.Load(), s.writes.Load())
}
