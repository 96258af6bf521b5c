package machines

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/rmtree"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Processes is a [Provider] whose machines are processes of this computer, for development and tests. The processes
// survive the program that has started them, and all servers with the same Dir see the same machines. Processes needs
// Linux, macOS or FreeBSD; elsewhere Create returns errors.ErrUnsupported. The methods are safe for concurrent use, and
// return joined *clusterparts.FieldErrors for invalid fields and names.
type Processes struct {
	// Dir gets a directory for each machine: its working directory, with its output in the file "log". Required.
	Dir string
	// Command is the program and its arguments. The program reads its [Machine] as JSON from standard input, and the
	// machine exists for as long as the program keeps standard input open. Delete kills the program's process group, so
	// pods that are processes need EndWithNode in cluster.Processes. Required.
	Command []string
}

// machineFile is a process's standard input. It is locked through that descriptor, which tells that the process lives.
// Its ID alone may have become another's.
const machineFile = "machine.json"

func (p Processes) validate(names ...string) error {
	errs := validation.FieldErrors{Object: "machines.Processes"}
	if p.Dir == "" {
		errs.Add("Dir", "is required")
	}
	if len(p.Command) == 0 {
		errs.Add("Command", "is required")
	}

	for _, name := range names {
		errs.Check("name", manifest.DNSLabel(name))
	}

	return errs.Err()
}

// withAbsolutePaths is for the addon, which would take all machines for gone if the working directory changed.
func (p Processes) withAbsolutePaths(errs *validation.FieldErrors) Processes {
	errs.MakeAbsolute("Provider.Dir", &p.Dir)
	if len(p.Command) > 0 && filepath.Base(p.Command[0]) != p.Command[0] { // a bare name is searched in PATH
		p.Command = slices.Clone(p.Command)
		errs.MakeAbsolute("Provider.Command[0]", &p.Command[0])
	}
	return p
}

// List returns the machines whose process runs.
func (p Processes) List(context.Context) (names []string, err error) {
	if err := p.validate(); err != nil {
		return nil, err
	}

	entries, err := os.ReadDir(p.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("machines: listing the machines: %w", err)
	}

	for _, e := range entries {
		if !e.IsDir() {
			continue
		}
		runs, err := isLocked(filepath.Join(p.Dir, e.Name(), machineFile))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("machines: checking whether %s runs: %w", e.Name(), err)
		} else if runs {
			names = append(names, e.Name())
		}
	}

	return names, nil
}

// Create starts a machine's process, unless it has been started before.
func (p Processes) Create(_ context.Context, m Machine) error {
	if err := p.validate(m.Name); err != nil {
		return err
	}
	if err := p.startProcess(m); err != nil {
		return fmt.Errorf("machines: starting %s: %w", m.Name, err)
	}
	return nil
}

func (p Processes) startProcess(m Machine) error {
	program, err := exec.LookPath(p.Command[0])
	if err != nil {
		return err
	}

	program, err = filepath.Abs(program)
	if err != nil {
		return err
	}

	dir := filepath.Join(p.Dir, m.Name)
	if err := platform.MkdirAllPrivate(dir); err != nil {
		return err
	}

	input, err := os.OpenFile(filepath.Join(dir, machineFile), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer input.Close()

	settings, _ := json.Marshal(m) // plain fields
	if _, err := input.WriteAt(settings, 0); err != nil {
		return err
	}

	// The process records its own ID, since this one may die right after the start.
	cmd := exec.Command("/bin/sh",
		append([]string{"-c", `echo $$ >pid && exec "$@" >log 2>&1`, "sh", program}, p.Command[1:]...)...)

	cmd.Dir, cmd.Stdin = dir, input
	if err := startWithLock(cmd, input); err != nil {
		return err
	}

	go func() { _ = cmd.Wait() }() // List shows that it has ended, and its log why
	return nil
}

// Delete kills a machine's process, waits for its end, and removes its directory.
func (p Processes) Delete(ctx context.Context, name string) error {
	if err := p.validate(name); err != nil {
		return err
	}
	if err := removeProcess(ctx, filepath.Join(p.Dir, name)); err != nil {
		return fmt.Errorf("machines: deleting %s: %w", name, err)
	}
	return nil
}

func removeProcess(ctx context.Context, dir string) error {
	for isKilled := false; ctx.Err() == nil; retry.Sleep(ctx, 10*time.Millisecond) {
		switch runs, err := isLocked(filepath.Join(dir, machineFile)); {
		case errors.Is(err, fs.ErrNotExist): // whatever is there is no machine
			return nil
		case err != nil:
			return err
		case !runs:
			return rmtree.Remove(dir)
		}

		text, _ := os.ReadFile(filepath.Join(dir, "pid")) // it may have yet to be written
		if pid, _ := strconv.Atoi(strings.TrimSpace(string(text))); pid > 1 && !isKilled {
			if err := killGroup(pid); err != nil {
				return fmt.Errorf("killing process group %d: %w", pid, err)
			}
			isKilled = true
		}
	}

	return ctx.Err()
}
