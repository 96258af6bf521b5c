package demo

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/internal/box"
	"github.com/clusterparts/clusterparts/internal/netns"
)

const api = "http://127.0.0.1:8000"

var machineNames = []string{"n1", "n2", "n3"}

// site is the network 10.0.0.0/24 with its machines.
type site struct {
	dir      string
	link     *box.Switch
	running  map[string]*machine
	lastAddr netip.Addr // no address is used twice
}

type machine struct {
	net  *netns.NS
	addr netip.Prefix
	stop func(os.Signal) // waits for the node to end

	exited <-chan error // receives the result of the node's process
}

func openSite() (*site, error) {
	link, err := box.NewSwitch()
	if err != nil {
		return nil, err
	}
	s := &site{link: link, running: map[string]*machine{}, lastAddr: netip.MustParseAddr("10.0.0.0")}

	s.dir, err = os.MkdirTemp("", "mini-demo-")
	if err == nil {
		err = os.WriteFile(filepath.Join(s.dir, "secret"), []byte(rand.Text()), 0o600)
	}
	if err != nil {
		s.close()
		return nil, fmt.Errorf("making the machines' directory: %w", err)
	}

	return s, nil
}

func (s *site) close() {
	for _, m := range s.running {
		m.stop(os.Kill)
	}
	s.link.Close()
	_ = os.RemoveAll(s.dir) // it is temporary
}

func (s *site) newAddr() netip.Prefix {
	s.lastAddr = s.lastAddr.Next()
	return netip.PrefixFrom(s.lastAddr, 24)
}

// boot starts a machine at a new address, with the data that it had.
func (s *site) boot(name string, seed netip.Addr) error {
	addr := s.newAddr()
	net, err := s.link.Plug(name, addr)
	if err != nil {
		return err
	}
	return s.startNode(name, net, addr, seed)
}

func (s *site) startNode(name string, net *netns.NS, addr netip.Prefix, seed netip.Addr) error {
	log, err := os.OpenFile(filepath.Join(s.dir, name+".log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}

	power, cut := context.WithCancel(context.Background())
	cmd := exec.CommandContext(power, "/proc/self/exe", "node", "-name", name, "-seeds", seed.String()+":7946",
		"-dir", filepath.Join(s.dir, name), "-secret-file", filepath.Join(s.dir, "secret"))
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}

	var lastSignal os.Signal
	cmd.Cancel = func() error { return cmd.Process.Signal(lastSignal) }
	cmd.WaitDelay = patience

	ended, exited := make(chan struct{}), make(chan error, 1)
	go func() {
		defer close(ended)
		defer log.Close()
		err := net.Do(cmd.Run)
		fmt.Fprintln(log, "the node has ended:", err)
		exited <- err
	}()

	s.running[name] = &machine{net: net, addr: addr, exited: exited, stop: func(signal os.Signal) {
		lastSignal = signal
		cut()
		<-ended
	}}
	return nil
}

// switchOff ends a machine without a last packet.
func (s *site) switchOff(name string, signal os.Signal) error {
	if err := s.link.Unplug(name); err != nil {
		return err
	}

	s.running[name].stop(signal)
	delete(s.running, name)
	return nil
}

func (s *site) switchAllOff(signal os.Signal) error {
	for name := range s.running {
		if err := s.switchOff(name, signal); err != nil {
			return err
		}
	}
	return nil
}

func (s *site) anyMachine() *machine {
	for _, m := range s.running {
		return m
	}
	return nil
}

func (s *site) printLogs(out io.Writer) {
	for _, name := range machineNames {
		text, _ := os.ReadFile(filepath.Join(s.dir, name+".log")) // a machine that never ran has none
		lines := strings.Split(string(text), "\n")
		fmt.Fprintf(out, "\nThe log of %s ends with:\n%s", name, strings.Join(lines[max(0, len(lines)-20):], "\n"))
	}
}

// errNoAnswer is a task's report that it could not reach a service.
var errNoAnswer = errors.New("the service does not answer")

// request makes an HTTP request from the machine.
func (m *machine) request(ctx context.Context, method, url, body string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}

	client := http.Client{
		Timeout:   6 * time.Second,
		Transport: &http.Transport{DialContext: m.net.DialContext, DisableKeepAlives: true},
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	answer, err := io.ReadAll(response.Body)
	switch response.StatusCode {
	case http.StatusOK:
		return answer, err
	case http.StatusBadGateway:
		return nil, fmt.Errorf("%w: %s", errNoAnswer, answer)
	default:
		return nil, fmt.Errorf("%s %s: %s: %s", method, url, response.Status, answer)
	}
}

func (m *machine) get(ctx context.Context, path string, result any) error {
	answer, err := m.request(ctx, http.MethodGet, api+path, "")
	if err != nil {
		return err
	}
	return json.Unmarshal(answer, result)
}

func (m *machine) put(ctx context.Context, path, row string) error {
	return repeatUntilNil(ctx, func(ctx context.Context) error {
		_, err := m.request(ctx, http.MethodPut, api+path, row)
		return err
	})
}
