package main

import (
	"bufio"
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
	"strconv"
	"sync"
	"time"
)

// fleetServer is where the pretended workers find our server, in the network of its box.
const fleetServer = "127.0.0.1:7000"

// runOurAdmittedFleet fills our server, measures its memory, and lets pods come and go if the cluster asks for that.
func runOurAdmittedFleet(ctx context.Context, c *admittedCluster) (fleetFigures, error) {
	server, err := buildProgram(ctx, "../cluster/apiserver/internal/benchapi/fleet")
	if err != nil {
		return nil, err
	}

	workers, err := buildProgram(ctx, "../cluster/internal/testing/benchfleet")
	if err != nil {
		return nil, err
	}

	got := fleetFigures{}
	err = c.runOnNewMachine(ctx, "ours", func(ctx context.Context, r *admittedRun) (err error) {
		defer func() { err = errors.Join(err, r.keepServerLog(filepath.Base(server))) }()
		if err := r.startOurServer(ctx, server); err != nil {
			return err
		}

		token, err := r.askProbe(ctx, "token")
		if err != nil {
			return err
		}

		stopWorkers, err := r.startOurWorkers(ctx, workers, string(token))
		if err != nil {
			return err
		}
		defer stopWorkers()

		return r.measureOurServer(ctx, got)
	})

	return got, err
}

func (r *admittedRun) measureOurServer(ctx context.Context, got fleetFigures) error {
	if err := r.createNamespaces(ctx, r.fleetSize); err != nil {
		return err
	}
	if err := r.guardNamespaces(ctx); err != nil {
		return err
	}

	empty, err := r.readUsage(ctx, "without pods")
	if err != nil {
		return err
	}

	if err := r.profile(ctx, "fill", got, r.fill); err != nil {
		return err
	}

	// What the server keeps for the quotas counts, and what it keeps for a client's list of pods does not.
	if err := r.checkQuotas(ctx); err != nil {
		return err
	}

	full, err := r.readUsage(ctx, "full")
	if err != nil {
		return err
	}

	got["serverKiBPerPod"] = (full["liveBytes"] - empty["liveBytes"]) / float64(r.Pods) / 1024
	r.report("%.2f KiB more live memory for each pod", got["serverKiBPerPod"])
	if r.churn > 0 {
		if err := r.profile(ctx, "churn", got, r.churnPods); err != nil {
			return err
		}
		if _, err := r.readUsage(ctx, "after the churn"); err != nil {
			return err
		}
	}

	return r.checkLimitsAndPolicy(ctx)
}

// startOurWorkers starts benchfleet in the network of the box, and returns once all its workers have joined.
func (r *admittedRun) startOurWorkers(ctx context.Context, program, token string) (stop func(), _ error) {
	ctx, cancel := context.WithCancel(ctx)
	cmd := exec.CommandContext(ctx, program, "-join="+fleetServer, "-token="+token,
		fmt.Sprint("-workers=", r.Workers), fmt.Sprint("-pods=", r.Pods), "-worker-dir="+r.dir+"/workers")
	cmd.Stderr = os.Stderr

	counts, err := cmd.StdoutPipe()
	if err == nil {
		err = r.net.Do(cmd.Start)
	}
	if err != nil {
		cancel()
		return nil, fmt.Errorf("starting the workers: %w", err)
	}

	var running sync.WaitGroup
	joined := make(chan struct{})
	running.Go(func() {
		r.followReadyCounts(counts, sync.OnceFunc(func() { close(joined) }))
		if err := cmd.Wait(); ctx.Err() == nil {
			r.fail(errors.Join(errors.New("the workers have ended"), err))
		}
	})

	stop = func() {
		cancel()
		running.Wait()
	}

	select {
	case <-joined:
		r.report("%d workers have joined", r.Workers)
		return stop, nil
	case <-ctx.Done():
		stop()
		return nil, ctx.Err()
	}
}

func (r *admittedRun) followReadyCounts(counts io.Reader, seen func()) {
	for lines := bufio.NewScanner(counts); lines.Scan(); {
		ready, err := strconv.ParseInt(lines.Text(), 10, 64)
		if err != nil {
			r.fail(fmt.Errorf("reading the workers' number of pods: %w", err))
		}

		r.ready.Store(ready)
		seen()
	}
}

// askProbe makes one of the calls that measure our server.
func (r *admittedRun) askProbe(ctx context.Context, call string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, "POST", "http://127.0.0.1:6060/"+call, nil)
	if err != nil {
		return nil, err
	}

	response, err := r.api.RoundTrip(request)
	if err != nil {
		return nil, fmt.Errorf("asking the server for %s: %w", call, err)
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("asking the server for %s: %s", call, outputTail(body))
	}

	return body, err
}

func (r *admittedRun) readUsage(ctx context.Context, when string) (usage fleetFigures, _ error) {
	text, err := r.askProbe(ctx, "usage")
	if err != nil {
		return nil, err
	}

	r.report("%s: %s", when, text)
	err = json.Unmarshal(text, &usage)
	return usage, err
}

// profile adds the figures of a step to got. If profiles are wanted, it keeps those of the step, even of a failed one.
func (r *admittedRun) profile(
	ctx context.Context, step string, got fleetFigures, take func(context.Context) (fleetFigures, error),
) error {
	if r.profiles != "" {
		if _, err := r.askProbe(ctx, "cpu/begin"); err != nil {
			return err
		}
	}

	figures, err := take(ctx)
	maps.Copy(got, figures)
	if r.profiles == "" {
		return err
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	return errors.Join(err, r.keepProfile(ctx, "cpu/end", step+".cpu"), r.keepProfile(ctx, "heap", step+".heap"))
}

func (r *admittedRun) keepProfile(ctx context.Context, call, name string) error {
	profile, err := r.askProbe(ctx, call)
	if err != nil {
		return err
	}
	return r.keepFile(name, profile)
}

// keepServerLog does so if profiles are wanted.
func (r *admittedRun) keepServerLog(program string) error {
	if r.profiles == "" {
		return nil
	}

	text, err := os.ReadFile(r.dir + "/log/" + program)
	if err != nil {
		return err
	}

	return r.keepFile("server.log", text)
}

func (r *admittedRun) keepFile(name string, content []byte) error {
	dir := filepath.Join(r.profiles, "admitted-"+r.name)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, name), content, 0o644)
}
