package demo

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"time"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	// insideEnv is set once the program has the right to make network namespaces.
	insideEnv = "MINI_DEMO_INSIDE"
	// patience limits a step. Only a hang should reach it.
	patience = 2 * time.Minute
)

// step is an event, and what must come of it.
type step struct {
	title  string
	act    func(context.Context) error // optional
	expect func(context.Context) error // repeated until it returns nil
}

func (s *site) steps() []step {
	return []step{
		{"Gossip finds the peers, and the store forms", s.bootAll, s.checkVoters},
		{"Five tasks are placed and run", s.createTasks, s.checkTasks},
		{"A service's name and virtual IP lead to its three tasks", s.createService, s.checkService},
		{"A stranger gets in too", nil, s.checkStrangerGetsIn},
		{"A node restarts gracefully, and no request is lost", s.restartUnderLoad, s.checkTasks},
		{"A policy shuts the stranger out, and lets the client in", s.createPolicy, s.checkPolicy},
		{"All stop; one restarts alone, and answers DNS", s.restartAlone, s.checkNameWithoutMajority},
		{"All restart at new addresses, and everything works", s.bootAll, s.checkEverything},
		{"A running machine gets a new address, and everything works", s.renumberOne, s.checkEverything},
		{"The leader is killed, and the others run all tasks", s.killLeader, s.checkEverything},
		{"It is forgotten, its prefix is freed, and a new machine joins", s.replaceLost, s.checkEverything},
		{"A machine retires, and the others run all tasks", s.retireOne, s.checkEverything},
	}
}

// Run prints a line for each step, and returns nil if all went as expected. It leaves nothing on the machine.
func Run(ctx context.Context, out io.Writer) error {
	if _, err := exec.LookPath("ip"); err != nil {
		return fmt.Errorf("the demo needs iproute2: %w", err)
	}
	if os.Getenv(insideEnv) == "" {
		return runInNamespace()
	}

	s, err := openSite()
	if err != nil {
		return err
	}
	defer s.close()

	for _, step := range s.steps() {
		began := time.Now()
		if err := step.run(ctx); err != nil {
			s.printLogs(out)
			return fmt.Errorf("%s: %w", step.title, err)
		}
		fmt.Fprintf(out, "ok %5.1f s  %s\n", time.Since(began).Seconds(), step.title)
	}

	return nil
}

func runInNamespace() error {
	status, err := netns.Reexec(insideEnv + "=1")
	if err != nil {
		return fmt.Errorf("the demo needs root or user namespaces: %w", err)
	}
	if status != 0 {
		return fmt.Errorf("the demo has ended with status %d", status)
	}
	return nil
}

func (s step) run(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	if s.act != nil {
		if err := s.act(ctx); err != nil {
			return err
		}
	}
	return repeatUntilNil(ctx, s.expect)
}

// repeatUntilNil lets the last try finish when ctx ends, so that the error says what is wrong.
func repeatUntilNil(ctx context.Context, try func(context.Context) error) error {
	for {
		err := try(context.WithoutCancel(ctx))
		if err == nil || !retry.Sleep(ctx, 200*time.Millisecond) {
			return err
		}
	}
}
