package site

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"
)

const patience = 3 * time.Minute // for a chapter; only a hang should need it

// Story is a demo of the running program, which shows what it does on a site of its own.
type Story struct {
	Out     io.Writer
	Program Program // Tell sets its Path
	Needs   []Need  // besides what each site needs

	// Stay is optional. It runs after the last chapter, without a time limit, while the machines are still there.
	Stay func(context.Context) error

	Site     *Site               // set by Tell
	Machines map[string]*Machine // those of Boot, by name
	Desk     *Machine            // where Enter types
}

// Need is a package that must be installed, which any one of its programs proves.
type Need struct {
	Package  string
	Programs []string
}

// Chapter is a part of a story. Tell fails if something does not go as the title says.
type Chapter struct {
	Title string
	Tell  func(context.Context) error
}

// Tell returns nil if all went as told. It leaves nothing on the machine, also if ctx ends.
func (s *Story) Tell(ctx context.Context, chapters []Chapter) (err error) {
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGHUP) // it too must not skip the cleanup
	defer stop()

	// Nor must SIGPIPE. Any socket can raise it, so only a failed write tells that the reader of Out is gone.
	brokenPipes := make(chan os.Signal, 1)
	signal.Notify(brokenPipes, syscall.SIGPIPE)
	defer signal.Stop(brokenPipes)

	if err := s.checkMachine(); err != nil {
		return err
	}

	began := time.Now()
	s.Program.Path, err = os.Executable()
	if err != nil {
		return fmt.Errorf("finding this program: %w", err)
	}

	s.Machines = map[string]*Machine{}
	s.Site, err = Open("", s.Program)
	if err != nil {
		return err
	}

	told := s.tellChapters(ctx, chapters, began)
	took := time.Since(began)
	if told == nil && s.Stay != nil {
		told = s.Stay(ctx)
	}

	closed := s.Site.Close()
	if err := errors.Join(told, closed); err != nil {
		return err
	}

	fmt.Fprintf(s.Out,
		"\nThe demo has passed in %.0f s, and has removed its machines. \"%s up\" starts a real cluster.\n",
		took.Seconds(), s.Site.program.Name)
	return nil
}

func (s *Story) checkMachine() (err error) {
	if os.Geteuid() != 0 {
		err = errors.New("it needs root, to make its machines")
	}

	needs := []Need{
		{"runc or crun", []string{"runc", "crun"}},
		{"util-linux", []string{"unshare"}},
		{"mount", []string{"mount"}},
		{"ldd", []string{"ldd"}},
	}
	for _, need := range append(needs, s.Needs...) {
		if !slices.ContainsFunc(need.Programs, isInstalled) {
			err = errors.Join(err, fmt.Errorf("install %s: %s is not in PATH", need.Package, need.Programs[0]))
		}
	}

	return err
}

func isInstalled(program string) bool {
	_, err := exec.LookPath(program)
	return err == nil
}

func (s *Story) tellChapters(ctx context.Context, chapters []Chapter, began time.Time) error {
	for _, chapter := range chapters {
		_, err := fmt.Fprintf(s.Out, "\n== %s (at %.0f s)\n", chapter.Title, time.Since(began).Seconds())
		if err != nil {
			return fmt.Errorf("printing the story: %w", err)
		}

		ctx, cancel := context.WithTimeout(ctx, patience)
		err = chapter.Tell(ctx)
		interrupted := errors.Is(ctx.Err(), context.Canceled)
		cancel()

		if interrupted {
			return errors.New("interrupted")
		} else if err != nil {
			s.printLogs()
			return err
		}
	}

	return nil
}

func (s *Story) printLogs() {
	for name, m := range s.Machines {
		text, _ := os.ReadFile(m.Log) // it may not have started
		fmt.Fprintf(s.Out, "\n-- the end of the log of %s\n%s", name, text[max(len(text)-2000, 0):])
	}
}

// Boot adds a machine, whose log is shown if a chapter fails.
func (s *Story) Boot(name string) (*Machine, error) {
	m, err := s.Site.Boot(name)
	if err != nil {
		return nil, err
	}

	s.Machines[name] = m
	return m, nil
}

// Enter shows and runs commands, up to the first that fails.
func (s *Story) Enter(ctx context.Context, in io.Reader, commands ...string) error {
	for _, command := range commands {
		fmt.Fprintf(s.Out, "%s# %s\n", s.Desk.Name, command)
		said, err := s.Desk.Run(ctx, in, command)
		if err != nil {
			return err
		}

		for line := range strings.Lines(said + "\n") {
			if said != "" && !strings.HasPrefix(line, "Waiting for") {
				fmt.Fprint(s.Out, "    ", line)
			}
		}
	}

	return nil
}

// RepeatUntilNil calls try until it succeeds or ctx ends.
func RepeatUntilNil(ctx context.Context, try func(context.Context) error) (last error) {
	for ; ; time.Sleep(250 * time.Millisecond) {
		err := try(ctx)
		if err == nil {
			return nil
		} else if ctx.Err() != nil {
			return errors.Join(last, ctx.Err())
		}
		last = err
	}
}
