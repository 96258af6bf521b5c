package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

const apitestDir = "../cluster/apiserver/apitest"

// envtestCosts are those of one start, in ms and MB.
type envtestCosts struct{ start, rss, anonymous float64 }

func envtestRows() []row {
	ours := &sharedRounds[envtestCosts]{measure: startOurEnvtest}
	theirs := &sharedRounds[envtestCosts]{measure: startRealEnvtest}
	compare := func(work, unit string, goal target, figure func(envtestCosts) float64) row {
		return row{area: "apiserver", work: work, unit: unit, peer: kubeAPIServer, target: goal,
			ours: ours.side(figure), theirs: theirs.side(figure)}
	}

	return []row{
		compare("envtest: from Environment.Start to its return, with ten definitions",
			"ms", ratioAtMost(0.1), func(c envtestCosts) float64 { return c.start }),
		compare("envtest: both servers at that moment: RSS",
			"MB", ratioAtMost(0.22).asRegressionLimit(), func(c envtestCosts) float64 { return c.rss }),
		compare("envtest: the same without the programs' pages, which parallel suites share",
			"MB", target{}, func(c envtestCosts) float64 { return c.anonymous }),
	}
}

func startOurEnvtest(ctx context.Context) (c envtestCosts, _ error) {
	etcd, err := buildProgram(ctx, apitestDir+"/assets/etcd", asReleased...)
	if err != nil {
		return c, err
	}

	server, err := buildProgram(ctx, apitestDir+"/assets/kube-apiserver", asReleased...)
	if err != nil {
		return c, err
	}

	return startEnvtest(ctx, etcd, server)
}

func startRealEnvtest(ctx context.Context) (envtestCosts, error) {
	dir := peerPath("kubernetes/bin")
	if _, err := os.Stat(dir); err != nil {
		return envtestCosts{}, errNoPeer
	}
	return startEnvtest(ctx, filepath.Join(dir, "etcd"), filepath.Join(dir, "kube-apiserver"))
}

// startEnvtest measures the second start after both programs have left the page cache. Linux maps more of a file that
// has just been written, so otherwise the RSS would depend on how and when each side's programs were installed.
func startEnvtest(ctx context.Context, etcd, server string) (c envtestCosts, _ error) {
	for _, program := range []string{etcd, server} {
		if err := dropFromPageCache(program); err != nil {
			return c, err
		}
	}

	if _, err := runStartCost(ctx, etcd, server); err != nil {
		return c, err
	}
	return runStartCost(ctx, etcd, server)
}

func runStartCost(ctx context.Context, etcd, server string) (c envtestCosts, _ error) {
	program, err := buildProgram(ctx, apitestDir+"/testdata/operator/test/startcost")
	if err != nil {
		return c, err
	}

	var complaints bytes.Buffer
	cmd := exec.CommandContext(ctx, program)
	cmd.Env = []string{"TMPDIR=" + os.TempDir(), "TEST_ASSET_ETCD=" + etcd, "TEST_ASSET_KUBE_APISERVER=" + server}
	cmd.Stderr = &complaints
	figures, err := cmd.Output()
	if err != nil {
		return c, fmt.Errorf("starting envtest: %w: %s", err, outputTail(complaints.Bytes()))
	}

	_, err = fmt.Sscan(string(figures), &c.start, &c.rss, &c.anonymous)
	return c, err
}
