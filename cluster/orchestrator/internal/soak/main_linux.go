package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"
)

type options struct {
	program  string
	seed     uint64
	steps    int
	only     string
	failover time.Duration
	patience time.Duration
	logs     string
}

func main() {
	log.SetFlags(log.Ltime | log.Lmicroseconds | log.LUTC)
	if os.Args[0] == podProgram {
		log.Fatal(runPod())
	}

	var opts options
	flag.StringVar(&opts.program, "program", "orchestrator", "the orchestrator's `executable`")
	flag.Uint64Var(&opts.seed, "seed", 1, "chooses the steps")
	flag.IntVar(&opts.steps, "steps", 50, "the number of steps")
	flag.StringVar(&opts.only, "only", "", "a `regexp` for the kinds of steps; default: all")
	flag.DurationVar(&opts.failover, "failover", 5*time.Second, "the nodes' setting")
	flag.DurationVar(&opts.patience, "patience", 10*time.Minute, "ends a wait for what must happen")
	flag.StringVar(&opts.logs, "logs", "soak-logs", "the `directory` for the machines' logs after a failure")
	flag.Parse()

	log.SetOutput(os.Stdout)
	if err := run(opts); err != nil {
		log.Fatalf("FAILED with -seed %d: %v", opts.seed, err)
	}
	log.Printf("PASSED %d steps with -seed %d", opts.steps, opts.seed)
}

func run(opts options) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()

	opts.program, err = findProgram(opts.program)
	if err != nil {
		return fmt.Errorf("finding the orchestrator: %w", err)
	}

	s, err := openSoak(opts)
	if err != nil {
		return err
	}

	err = s.takeSteps(ctx)
	if err != nil {
		s.explainFailure(context.WithoutCancel(ctx))
	}

	s.printTally()
	return errors.Join(err, s.close())
}

func findProgram(name string) (string, error) {
	path, err := exec.LookPath(name)
	if err != nil {
		return "", err
	}
	return filepath.Abs(path)
}
