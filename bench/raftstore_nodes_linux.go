package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/internal/netns"
)

// nodeGroup is a cluster of processes of embedded/node, in a network namespace of its own.
type nodeGroup struct {
	role       string // of the first three nodes
	hasDevices bool   // each node has ext4 on a loop device

	program, dir string
	network      *netns.NS
	processes    map[int]*exec.Cmd
	events       map[string]chan nodeEvent // by the first word of the line
}

type nodeEvent struct {
	node int
	at   time.Time
	rest string // of the line
}

// onOwnDevice runs a command with a new file system at $0. The mount and its loop device end with the process.
const onOwnDevice = `truncate -s 2G "$0.img"
mkfs.ext4 -q -J size=16 -E lazy_itable_init=0,lazy_journal_init=0 "$0.img"
mount -o loop,noinit_itable "$0.img" "$0"
exec "$@"`

// start returns once three nodes are ready, and with servers also a worker. Call close even after an error.
func (g *nodeGroup) start(ctx context.Context) error {
	if err := g.prepare(ctx); err != nil {
		return err
	}

	for i := range 3 {
		if err := g.startNode(ctx, i, g.role); err != nil {
			return err
		}
	}

	var token string
	for range 3 {
		ready, err := g.await(ctx, "ready")
		if err != nil {
			return err
		}
		token = ready.rest
	}

	if token == "" {
		return nil
	}
	if err := g.startNode(ctx, 3, "worker", token); err != nil {
		return err
	}
	_, err := g.await(ctx, "ready")
	return err
}

func (g *nodeGroup) prepare(ctx context.Context) (err error) {
	g.processes = map[int]*exec.Cmd{}
	g.events = map[string]chan nodeEvent{"ready": make(chan nodeEvent, 16), "leading": make(chan nodeEvent, 16)}

	g.network, err = netns.New()
	if err != nil {
		return fmt.Errorf("%w: %w", errUnjudged, err)
	}

	g.program, err = buildProgram(ctx, "./embedded/node")
	if err != nil {
		return err
	}

	g.dir, err = scratchDir()
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(g.dir, "secret"), []byte(rand.Text()), 0o600)
}

func (g *nodeGroup) dirOf(node int) string { return filepath.Join(g.dir, strconv.Itoa(node)) }

func (g *nodeGroup) procOf(node int) string {
	return "/proc/" + strconv.Itoa(g.processes[node].Process.Pid)
}

func (g *nodeGroup) startNode(ctx context.Context, node int, role string, more ...string) error {
	if err := os.MkdirAll(g.dirOf(node), 0o700); err != nil {
		return err
	}

	args := slices.Concat([]string{role, strconv.Itoa(node), g.dirOf(node), filepath.Join(g.dir, "secret")}, more)
	cmd := exec.CommandContext(ctx, g.program, args...)
	if g.hasDevices {
		cmd = exec.CommandContext(ctx, "sh", slices.Concat([]string{"-ec", onOwnDevice, g.dirOf(node)}, cmd.Args)...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	}

	cmd.Stderr = os.Stderr
	if _, err := cmd.StdinPipe(); err != nil { // so that the node ends with this process
		return err
	}
	output, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}

	if err := g.network.Do(cmd.Start); err != nil {
		return fmt.Errorf("starting a %s: %w", role, err)
	}
	g.processes[node] = cmd

	go func() {
		for lines := bufio.NewScanner(output); lines.Scan(); {
			word, rest, _ := strings.Cut(lines.Text(), " ")
			select {
			case g.events[word] <- nodeEvent{node: node, at: time.Now(), rest: rest}:
			default:
			}
		}
	}()

	return nil
}

func (g *nodeGroup) await(ctx context.Context, word string) (nodeEvent, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()

	select {
	case event := <-g.events[word]:
		return event, nil
	case <-ctx.Done():
		return nodeEvent{}, fmt.Errorf("waiting until a %s is %s: %w", g.role, word, ctx.Err())
	}
}

func (g *nodeGroup) kill(node int) {
	_ = g.processes[node].Process.Kill()
	_ = g.processes[node].Wait()
	delete(g.processes, node)
}

func (g *nodeGroup) close() {
	for node := range g.processes {
		g.kill(node)
	}
	if g.network != nil {
		_ = g.network.Close()
	}
}
