package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/box"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

const (
	podImage    = "bench.invalid/busybox:1"
	podProgram  = "httpd"
	boxAddr     = "192.168.77.1"
	manyPods    = 50
	singlePods  = 7
	settleDelay = 5 * time.Second
	idlePeriod  = 20 * time.Second // two cycles of kubelet's housekeeping
)

// podMachine is a box with one contender. The client is outside, so its work does not count.
type podMachine struct {
	*box.Box
	net *netns.NS
	dir string // with image.tar
}

func openPodMachine() (m *podMachine, err error) {
	m = &podMachine{}
	m.dir, err = scratchDir()
	if err != nil {
		return nil, err
	}

	m.net, err = netns.New()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errUnjudged, err)
	}

	if err := errors.Join(netns.Veth(m.net, "eth0", m.net, "cable"),
		m.net.AddAddr("eth0", netip.MustParsePrefix(boxAddr+"/24"))); err != nil {
		return nil, errors.Join(err, m.net.Close())
	}

	m.Box, err = box.Open("box", m.net)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errUnjudged, errors.Join(err, m.net.Close()))
	}

	return m, nil
}

func (m *podMachine) close() error { return errors.Join(m.Close(), m.net.Close()) }

// startPodsFunc stores pods one by one, and returns when a watch has shown all of them ready.
type startPodsFunc func(ctx context.Context, names []string) error

// measurePods gives each contender a new machine, one after the other.
func measurePods(ctx context.Context) (r podRound, err error) {
	r.kubelet, err = measurePodMachine(ctx, startKubernetes)
	if err != nil {
		return r, prefixError(kubelet, err)
	}
	r.crun, err = measurePodMachine(ctx, startOurNode("crun"))
	if err == nil {
		r.runc, err = measurePodMachine(ctx, startOurNode("runc"))
	}
	return r, prefixError("ours", err)
}

func measurePodMachine(
	ctx context.Context, boot func(context.Context, *podMachine) (startPodsFunc, error),
) (c podCosts, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()

	m, err := openPodMachine()
	if err != nil {
		return c, err
	}
	defer func() { err = errors.Join(err, m.close()) }()

	if err := writePodImage(m.dir + "/image.tar"); err != nil {
		return c, err
	}

	startPods, err := boot(ctx, m)
	if err != nil {
		return c, err
	}

	return m.measure(ctx, startPods)
}

func (m *podMachine) measure(ctx context.Context, startPods startPodsFunc) (c podCosts, err error) {
	retry.Sleep(ctx, settleDelay) // if ctx has ended, the next start fails
	c.idleRSS, _, _ = m.readMemory()

	var times, cpus []float64
	for i := range singlePods {
		took, cpu, err := m.timeWork(func() error { return startPods(ctx, []string{fmt.Sprint("one-", i)}) })
		if err != nil {
			return c, err
		}
		times, cpus = append(times, took), append(cpus, cpu)
		retry.Sleep(ctx, 1300*time.Millisecond) // out of step with kubelet's poll, which comes each second
	}

	c.oneTime, c.oneCPU = median(times), median(cpus)
	_, before, _ := m.readMemory()

	var names []string
	for i := range manyPods {
		names = append(names, fmt.Sprint("many-", i))
	}

	c.manyTime, c.manyCPU, err = m.timeWork(func() error { return startPods(ctx, names) })
	if err != nil {
		return c, err
	}

	retry.Sleep(ctx, settleDelay)
	took, cpu, err := m.timeWork(func() error { retry.Sleep(ctx, idlePeriod); return ctx.Err() })
	_, after, programs := m.readMemory()
	c.idleCPU, c.podPSS = cpu/took*1000, (after-before)/manyPods
	if err == nil && programs != singlePods+manyPods {
		err = fmt.Errorf("%d pods run their program; want %d", programs, singlePods+manyPods)
	}

	return c, err
}

// timeWork returns the time of work, and the CPU of the whole machine meanwhile, in ms.
func (m *podMachine) timeWork(work func() error) (took, cpu float64, err error) {
	before, err1 := m.CPU()
	from := time.Now()
	err = work()
	took = toMillis(time.Since(from))
	after, err2 := m.CPU()
	return took, toMillis(after - before), errors.Join(err, err1, err2)
}

// readMemory sums the machine's processes in MB, but for the pods' programs, which it counts, and the box's own.
func (m *podMachine) readMemory() (rss, pss float64, programs int) {
	for _, pid := range m.PIDs() {
		comm, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid)) // one that has ended counts nothing
		switch strings.TrimSpace(string(comm)) {
		case podProgram:
			programs++
		case "sh", "cat":
		default:
			rollup, _ := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
			for line := range strings.Lines(string(rollup)) {
				var name string
				var kib float64
				_, _ = fmt.Sscan(line, &name, &kib) // the first line has no number
				if name == "Rss:" {
					rss += kib * 1024 / 1e6
				} else if name == "Pss:" {
					pss += kib * 1024 / 1e6
				}
			}
		}
	}

	return rss, pss, programs
}

func startOurNode(ociRuntime string) func(context.Context, *podMachine) (startPodsFunc, error) {
	return func(ctx context.Context, m *podMachine) (startPodsFunc, error) {
		if _, err := exec.LookPath(ociRuntime); err != nil {
			return nil, fmt.Errorf("%w: %w", errUnjudged, err)
		}

		program, err := buildProgram(ctx, "../cluster/container/internal/benchnode")
		if err != nil {
			return nil, err
		}

		said, console, err := os.Pipe()
		if err != nil {
			return nil, err
		}

		context.AfterFunc(ctx, func() { said.Close() })
		cmd := exec.Command(program, m.dir, boxAddr+":7000", ociRuntime, m.dir+"/image.tar")
		cmd.Stdout, cmd.Stderr = console, console
		_, err = m.Start(cmd)
		console.Close()
		if err != nil {
			return nil, err
		}

		if line, _ := bufio.NewReader(said).ReadString('\n'); line != "ready\n" {
			return nil, fmt.Errorf("the node says %q", line)
		}

		c, err := remote.Open(client.Config{Servers: []string{boxAddr + ":7000"}, Network: m.net})
		if err != nil {
			return nil, err
		}

		context.AfterFunc(ctx, func() { c.Close() })
		ready := make(chan error)
		go func() {
			seen := map[string]bool{}
			for ev, err := range c.Pods.Watch(ctx) {
				if err != nil || ev.Op == clusterparts.Put && ev.Value.Status.Ready && !seen[ev.Key] {
					seen[ev.Key] = true
					tell(ctx, ready, err)
				}
			}
		}()

		return startPodsBy(ready, func(ctx context.Context, name string) error {
			_, err := c.Pods.Put(ctx, "default/"+name, workload.Pod{
				Image:   podImage,
				Command: []string{podProgram, "-f"},
			})
			return err
		}), nil
	}
}

func tell(ctx context.Context, ready chan<- error, err error) {
	select {
	case ready <- err:
	case <-ctx.Done():
	}
}

// startPodsBy takes from ready a nil for each pod that has become ready, or the error of the watch.
func startPodsBy(ready <-chan error, store func(ctx context.Context, name string) error) startPodsFunc {
	return func(ctx context.Context, names []string) (err error) {
		for _, name := range names {
			if err := store(ctx, name); err != nil {
				return err
			}
		}

		for i := 0; i < len(names) && err == nil; i++ {
			select {
			case err = <-ready:
			case <-ctx.Done():
				err = fmt.Errorf("%d of %d pods are ready: %w", i, len(names), ctx.Err())
			}
		}

		return err
	}
}
