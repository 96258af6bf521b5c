// Command jobs runs a shell command several times on a cluster of three nodes, and repeats the runs that fail. See README.md.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/scheduler"
)

// openCluster starts three nodes with one core each. On several machines, each would call cluster.Open with this Config.
func openCluster(ctx context.Context) (*cluster.LocalCluster, error) {
	node := cluster.Config{Run: cluster.Processes{EndWithNode: true}.Run, Resources: scheduler.Resources{"cpu": 1000}}
	return cluster.Local(ctx, cluster.LocalConfig{Nodes: 3, Node: node})
}

// runJob returns when each part has succeeded once. A part needs a core, so the others wait until one is free.
func runJob(ctx context.Context, n *cluster.Node, key string, command []string, parts, retries int) error {
	_, err := n.Sets.Put(ctx, key, workload.Set{
		Kind: workload.Job, Indexed: true, Completions: parts, Parallelism: parts, Retries: retries, Backoff: 100 * time.Millisecond,
		Pod: workload.Pod{Command: command, Requests: scheduler.Resources{"cpu": 1000}},
	})
	if err == nil {
		_, err = n.Sets.Wait(ctx, key)
	}
	return err
}

// printRuns shows each run of a part, with its log, which comes from the node where it ran.
func printRuns(ctx context.Context, n *cluster.Node, key string) error {
	pods, err := n.Sets.Pods(ctx, key)
	for _, p := range pods {
		if !p.Finished() {
			continue
		}
		log, err := n.Logs(ctx, p.Key(), cluster.LogOptions{})
		if err != nil {
			return err
		}
		text, err := io.ReadAll(log)
		if err := errors.Join(err, log.Close()); err != nil {
			return err
		}
		fmt.Printf("part %d on %s: %s: %s\n", p.Origin.Index, p.Status.Node, p.Status.Exit.Message, strings.TrimSpace(string(text)))
	}
	return err
}

// countPrimes is the default script. Its part 2 fails the first time; ../../../.. is the directory of the whole cluster.
const countPrimes = `if [ $JOB_COMPLETION_INDEX = 2 ] && mkdir ../../../../tried 2>/dev/null; then echo "bad luck" >&2; exit 3; fi
awk -v from=$((JOB_COMPLETION_INDEX * 10000)) 'BEGIN {
	for (n = from; n < from + 10000; n++) { for (d = 2; d * d <= n && n % d; d++); primes += (n > 1 && d * d > n) }
	print primes, "primes from", from, "to", n - 1 }'`

func run(ctx context.Context, script string, parts, retries int) (err error) {
	c, err := openCluster(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	command := []string{"sh", "-c", strings.ReplaceAll(script, "$", "$$")} // all of $ is for the shell
	err = runJob(ctx, c.Node("n1"), "default/job", command, parts, retries)
	if _, failed := errors.AsType[*workload.StateError](err); err != nil && !failed {
		return err
	}
	return errors.Join(err, printRuns(ctx, c.Node("n1"), "default/job"))
}

func main() {
	parts := flag.Int("parts", 6, "how often the script has to succeed; $JOB_COMPLETION_INDEX tells the parts apart")
	retries := flag.Int("retries", 2, "how many failures the job survives")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, cmp.Or(strings.Join(flag.Args(), " "), countPrimes), *parts, *retries)
	if stop(); err != nil {
		fmt.Fprintln(os.Stderr, "jobs:", err)
		os.Exit(1)
	}
	fmt.Println("the job is complete")
}
