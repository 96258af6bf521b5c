package sitetest

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

const nodeArg, podArg = "sitetest-node", "sitetest-pod"

var configure func(cfg *cluster.Config, option string)

// Main is nstest.Main for a test program that also plays the nodes and the pods. change may be nil; it gets each node's
// configuration, in that node's process, with its Machine's Option.
func Main(m *testing.M, change func(cfg *cluster.Config, option string)) {
	configure = change
	if len(os.Args) > 2 {
		if child := map[string]func([]string) error{nodeArg: runNode, podArg: runPod}[os.Args[1]]; child != nil {
			fmt.Fprintln(os.Stderr, "ended:", child(os.Args[2:]))
			os.Exit(1)
		}
	}
	nstest.Main(m)
}

type nodeSpec struct {
	Name, Dir, Listen, Token, Option string
	Join                             []string
	Learner                          bool
	PodNetwork                       cluster.PodNetwork
}

// config has long leases, so that a busy test machine changes nothing.
func (s nodeSpec) config(log io.Writer) cluster.Config {
	cfg := cluster.Config{
		Name:       s.Name,
		Dir:        s.Dir,
		Listen:     s.Listen,
		Token:      s.Token,
		Join:       s.Join,
		Learner:    s.Learner,
		PodNetwork: s.PodNetwork,
		Failover:   2 * time.Minute,
		Logger:     slog.New(slog.NewTextHandler(log, nil)).With("on", s.Name),
		Tune: func(p *cluster.Parts) {
			p.Forward.ResolvConf = filepath.Join(s.Dir, "missing")
			if p.Store != nil {
				p.Store.SkipSurvivorWait = true
			}
		},
	}
	if configure != nil {
		configure(&cfg, s.Option)
	}

	return cfg
}

// runNode is the node process of a machine. It answers each line of its input with one.
func runNode(args []string) error {
	var spec nodeSpec
	err := json.Unmarshal([]byte(args[0]), &spec)
	if err != nil {
		return fmt.Errorf("reading the node's description: %w", err)
	}

	ctx, cancel := context.WithTimeout(context.Background(), guestLimit)
	defer cancel()

	var node *cluster.Node
	for lines := bufio.NewScanner(os.Stdin); err == nil && lines.Scan(); fmt.Println(err == nil) {
		var command string
		command, spec.Option, _ = strings.Cut(lines.Text(), " ")
		switch Command(command) {
		case Open:
			cfg := spec.config(os.Stderr)
			cfg.Run = cluster.Processes{}.Run
			node, err = cluster.Open(cfg)
		case WaitReady:
			err = node.WaitReady(ctx)
		case Close:
			err = node.Close()
		case Shutdown:
			err = node.Shutdown(ctx)
		case Leave:
			err = node.Leave(ctx)
		}
	}

	return err
}

// runPod takes the path of the socket for the test's requests, and the addresses to which it sends its name first of
// all. It answers each connection with its name and the client's address, and then echoes.
func runPod(args []string) error {
	name := filepath.Base(args[0])
	datagrams, err := net.ListenUDP("udp", &net.UDPAddr{Port: Port})
	if err != nil {
		return err
	}

	for _, to := range args[1:] {
		if _, err := datagrams.WriteToUDPAddrPort([]byte(name), netip.MustParseAddrPort(to)); err != nil {
			return err
		}
	}

	var mu sync.Mutex
	var greetings []string
	go func() {
		buf := make([]byte, 100)
		for n, err := datagrams.Read(buf); err == nil; n, err = datagrams.Read(buf) {
			mu.Lock()
			greetings = append(greetings, string(buf[:n]))
			mu.Unlock()
		}
	}()

	fmt.Println("this is", name)
	_ = os.Remove(args[0]) // that of an earlier run
	control, controlErr := net.Listen("unix", args[0])
	service, err := net.Listen("tcp", fmt.Sprint(":", Port))

	link, linkErr := net.InterfaceByName("eth0")
	if err = errors.Join(err, controlErr, linkErr); err != nil {
		return err
	}

	go serve(control, func(c net.Conn) {
		var r request
		if json.NewDecoder(c).Decode(&r) != nil {
			return
		}

		a := answer{MTU: link.MTU}
		if r.To != "" {
			a.Text = r.fetch(new(net.Dialer).DialContext)
		}

		mu.Lock()
		a.Greetings = greetings
		mu.Unlock()

		_ = json.NewEncoder(c).Encode(a) // the test notices
	})

	serve(service, func(c net.Conn) {
		client, _, _ := net.SplitHostPort(c.RemoteAddr().String())
		fmt.Fprintln(c, name, client)
		_, _ = io.Copy(c, c) // the client notices
	})

	return nil
}

func serve(l net.Listener, handle func(net.Conn)) {
	for c, err := l.Accept(); err == nil; c, err = l.Accept() {
		go func() { handle(c); c.Close() }()
	}
}

type request struct {
	To       string
	Patience time.Duration // for connecting
}

type answer struct {
	Text      string
	MTU       int
	Greetings []string
}

const notConnected = "not connected: "

// fetch sends many full packets to a pod and back. It returns the pod's first line, or what went wrong.
func (r request) fetch(dial func(ctx context.Context, network, address string) (net.Conn, error)) string {
	ctx, cancel := context.WithTimeout(context.Background(), r.Patience)
	defer cancel()

	c, err := dial(ctx, "tcp", r.To)
	if err != nil {
		return notConnected + err.Error()
	}
	defer c.Close()

	sent, in := bytes.Repeat([]byte("0123456789"), 3000), bufio.NewReader(c)
	deadlineErr := c.SetDeadline(time.Now().Add(time.Minute))
	_, writeErr := c.Write(sent)
	line, lineErr := in.ReadString('\n')

	got, err := io.ReadAll(io.LimitReader(in, int64(len(sent))))
	if err = errors.Join(deadlineErr, writeErr, lineErr, err); err != nil || !bytes.Equal(got, sent) {
		return fmt.Sprintf("%d of %d bytes came back: %v", len(got), len(sent), err)
	}

	return strings.TrimSpace(line)
}
