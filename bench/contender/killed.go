package contender

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// Node is one of three nodes, each in its own process. Its Put is retried until it succeeds.
type Node interface {
	Leads() bool
	Put(ctx context.Context, key string, value []byte) error
	Close() error
}

// nodes is the cluster size.
const nodes = 3

// Killed measures how long a put through another node takes after the leader is killed, in milliseconds. Each node is a
// child process that runs the workload "node"; the killed one is restarted after the turn. The arguments are those of
// Puts. CLIENTS must be 1, and a turn is one kill, however long it takes.
func Killed(ctx context.Context, args []string) (Figures, error) {
	k := &failoverCluster{}
	return inTurns(args, func(dir string) (func() error, error) { return k.close, k.start(ctx, dir) },
		func(clients int, _ time.Duration) (float64, error) {
			if clients != 1 {
				return 0, errors.New("only for one client")
			}
			return k.timeFailover(ctx)
		})
}

// OneNode is the workload "node": it starts one node and runs commands from standard input. Its arguments are INDEX
// DIR, three peer addresses and three client addresses.
func OneNode(start func(ctx context.Context, dir string, index int, peers, clients []string) (Node, error)) Work {
	return func(ctx context.Context, args []string) (_ Figures, err error) {
		if len(args) != 2+2*nodes {
			return Figures{}, errors.New("want INDEX DIR PEER… CLIENT…")
		}

		index, err := strconv.Atoi(args[0])
		if err != nil {
			return Figures{}, err
		}

		n, err := start(ctx, args[1], index, args[2:2+nodes], args[2+nodes:])
		if err != nil {
			return Figures{}, err
		}
		defer func() { err = errors.Join(err, n.Close()) }()

		for lines := bufio.NewScanner(Input); lines.Scan(); {
			answer := "no"
			switch lines.Text() {
			case "leads":
				if n.Leads() {
					answer = "yes"
				}
			case "put":
				for try := ctx; ; {
					one, cancel := context.WithTimeout(try, 100*time.Millisecond)
					err := n.Put(one, key(0, 0), value)
					cancel()
					if err == nil {
						break
					}
					if ctx.Err() != nil {
						return Figures{}, err
					}
				}

				answer = "yes"
			}

			if _, err := fmt.Fprintln(Output, answer); err != nil {
				return Figures{}, err
			}
		}

		return Figures{}, nil
	}
}

// StartNodes runs the workload "node" in three child processes, and returns the leader's peer address.
func StartNodes(ctx context.Context, dir string) (leader string, stop func() error, _ error) {
	k := &failoverCluster{}
	if err := k.start(ctx, dir); err != nil {
		return "", nil, errors.Join(err, k.close())
	}

	lead, err := k.awaitLeader(ctx)
	if err != nil {
		return "", nil, errors.Join(err, k.close())
	}
	return k.addrs[lead], k.close, nil
}

// failoverCluster has three processes.
type failoverCluster struct {
	dir   string
	addrs []string
	procs [nodes]*nodeProcess
}

type nodeProcess struct {
	cmd  *exec.Cmd
	tell io.WriteCloser
	told *bufio.Reader
}

func (p *nodeProcess) sendCommand(what string) (bool, error) {
	if _, err := fmt.Fprintln(p.tell, what); err != nil {
		return false, err
	}
	line, err := p.told.ReadString('\n')
	return strings.TrimSpace(line) == "yes", err
}

func (k *failoverCluster) start(ctx context.Context, dir string) error {
	k.dir = dir
	for range 2 * nodes {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		k.addrs = append(k.addrs, l.Addr().String())
		if err := l.Close(); err != nil {
			return err
		}
	}

	for i := range nodes {
		if err := k.spawn(ctx, i); err != nil {
			return err
		}
	}

	return k.waitReady()
}

func (k *failoverCluster) spawn(ctx context.Context, i int) error {
	args := append([]string{
		"node",
		filepath.Join(k.dir, fmt.Sprint("figures", i)),
		strconv.Itoa(i),
		filepath.Join(k.dir, strconv.Itoa(i)),
	}, k.addrs...)

	p := &nodeProcess{cmd: exec.CommandContext(ctx, os.Args[0], args...)}
	tell, err1 := p.cmd.StdinPipe()

	told, err2 := p.cmd.StdoutPipe()
	if err := errors.Join(err1, err2); err != nil {
		return err
	}

	p.tell, p.told = tell, bufio.NewReader(told)
	k.procs[i] = p
	return p.cmd.Start()
}

// waitReady waits until a put through each node succeeds.
func (k *failoverCluster) waitReady() error {
	for _, p := range k.procs {
		if ok, err := p.sendCommand("put"); err != nil || !ok {
			return errors.Join(errors.New("a node is not ready"), err)
		}
	}
	return nil
}

// awaitLeader returns the index of the node that leads.
func (k *failoverCluster) awaitLeader(ctx context.Context) (int, error) {
	lead := -1
	for lead < 0 {
		for i, p := range k.procs {
			if leads, err := p.sendCommand("leads"); err != nil {
				return 0, err
			} else if leads {
				lead = i
			}
		}

		if err := sleepContext(ctx, 20*time.Millisecond); err != nil {
			return 0, err
		}
	}

	return lead, nil
}

func (k *failoverCluster) timeFailover(ctx context.Context) (float64, error) {
	lead, err := k.awaitLeader(ctx)
	if err != nil {
		return 0, err
	}

	// Let the cluster settle, and kill at a random point of the heartbeat interval.
	if err := sleepContext(ctx, time.Second+rand.N(500*time.Millisecond)); err != nil {
		return 0, err
	}

	p := k.procs[lead]
	if err := p.cmd.Process.Kill(); err != nil {
		return 0, err
	}

	began := time.Now()
	if ok, err := k.procs[(lead+1)%nodes].sendCommand("put"); err != nil || !ok {
		return 0, errors.Join(errors.New("no put after the kill"), err)
	}

	took := time.Since(began)
	_ = p.cmd.Wait() // killed
	if err := k.spawn(ctx, lead); err != nil {
		return 0, err
	}

	return toMillis(took), k.waitReady()
}

func sleepContext(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// close stops the processes.
func (k *failoverCluster) close() (err error) {
	for _, p := range k.procs {
		if p != nil && p.cmd.Process != nil {
			err = errors.Join(err, p.tell.Close(), p.cmd.Process.Kill())
			_ = p.cmd.Wait() // killed
		}
	}
	return err
}
