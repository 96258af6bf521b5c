//go:build unix

package process

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// buildCommand returns the command of the pod or of a probe, as the application has configured it.
func (p *Runner) buildCommand(r runner.Running, command []string) (*exec.Cmd, error) {
	env, err := p.buildEnvironment(r)
	if err != nil {
		return nil, err
	}

	args, err := env.Expand(command)
	if err != nil {
		return nil, err
	}

	cmd := &exec.Cmd{Path: args[0], Args: args, Env: env.Entries(), Dir: r.WorkDir, SysProcAttr: &syscall.SysProcAttr{}}
	cmd.SysProcAttr.Credential = credentialOf(r.Security)
	if !filepath.IsAbs(cmd.Dir) {
		cmd.Dir = filepath.Join(r.Dir, r.WorkDir)
	}

	if err := p.configureCommand(cmd, r); err != nil {
		return nil, err
	}

	cmd.SysProcAttr.Setsid, cmd.SysProcAttr.Setpgid = true, false
	if cmd.SysProcAttr.Chroot != "" { // the paths mean something else there
		return cmd, nil
	}

	if info, err := os.Stat(cmd.Dir); err != nil || !info.IsDir() {
		return nil, &clusterparts.FieldError{
			Object: "Pod " + r.Key(),
			Path:   "workDir",
			Reason: fmt.Sprintf("is %q; must be a directory", cmd.Dir),
		}
	}

	path := ""
	for _, entry := range cmd.Env {
		if value, ok := strings.CutPrefix(entry, "PATH="); ok {
			path = value
		}
	}

	name, written := cmd.Path, command[0]
	if name != args[0] { // Configure has named another
		written = name
	}

	cmd.Path, err = findProgram(name, path, cmd.Dir)
	if err != nil {
		return nil, describeMissingProgram(err, written, name, path, cmd.Dir)
	}

	return cmd, nil
}

// describeMissingProgram names a program as it was written, and a PATH only if it is the default: both may have values
// of Env.
func describeMissingProgram(err error, written, name, path, dir string) error {
	if errors.Is(err, fs.ErrPermission) {
		return newStartError(126, fmt.Errorf("cluster: %s cannot be executed: %w", written, fs.ErrPermission))
	}

	where := ""
	switch {
	case filepath.IsAbs(name):
	case strings.Contains(name, "/"):
		where = " in the pod's directory, " + dir
	case path == defaultPath:
		where = " in " + path
	default:
		where = " in the pod's PATH"
	}

	if strings.Contains(written, " ") {
		where += " (each argument is an element of the command)"
	}

	return newStartError(127, fmt.Errorf("cluster: there is no program %q%s: %w", written, where, fs.ErrNotExist))
}

func (p *Runner) configureCommand(cmd *exec.Cmd, r runner.Running) error {
	if p.Configure == nil {
		return nil
	}

	program := cmd.Path
	if err := retry.CatchPanic(func() error { return p.Configure(cmd, r) }); err != nil {
		return fmt.Errorf("cluster: Runner.Configure: %w", err)
	}

	isFile := func(w io.Writer) bool { _, ok := w.(*os.File); return ok || w == nil }
	if len(cmd.Args) == 0 || len(cmd.ExtraFiles) > 0 || cmd.Stdin != nil || !isFile(cmd.Stdout) || !isFile(cmd.Stderr) {
		return &clusterparts.FieldError{
			Object: "cluster.Processes",
			Path:   "Configure",
			Reason: "must leave Args, must set no ExtraFiles or Stdin, and only files as output",
		}
	}

	if cmd.Path == program { // a wrapper may have been put in front of Args alone
		cmd.Path = cmd.Args[0]
	}
	if cmd.Env == nil { // which would stand for the environment of the node process
		cmd.Env = []string{}
	}

	cmd.Dir, cmd.SysProcAttr = cmp.Or(cmd.Dir, r.Dir), cmp.Or(cmd.SysProcAttr, &syscall.SysProcAttr{})
	return nil
}

// findProgram is exec.LookPath for another PATH and directory than those of the node process.
func findProgram(name, path, dir string) (string, error) {
	candidates, where := []string{name}, ""
	if !strings.Contains(name, "/") {
		candidates, where = nil, " in "+path
		for _, entry := range filepath.SplitList(path) {
			candidates = append(candidates, filepath.Join(entry, name))
		}
	}

	failure := &exitError{127, fmt.Errorf("cluster: there is no program %q%s: %w", name, where, fs.ErrNotExist)}
	for _, file := range candidates {
		if !filepath.IsAbs(file) {
			file = filepath.Join(dir, file)
		}

		info, err := os.Stat(file)
		if err == nil && !info.IsDir() && info.Mode()&0o111 != 0 {
			return file, nil
		}
		if err == nil || where == "" && errors.Is(err, fs.ErrPermission) {
			failure = &exitError{126, fmt.Errorf("cluster: %s cannot be executed: %w", file, fs.ErrPermission)}
		}
	}

	return "", failure
}

// exitError is how a process failed.
type exitError struct {
	code int
	error
}

func (e *exitError) ExitCode() int { return e.code }
func (e *exitError) Unwrap() error { return e.error }

// newPlainExit is for a program of which only the exit code is known.
func newPlainExit(code int) error {
	return &exitError{code, cause.Errorf(cause.Exited, "exit status %d; its log has its output", code)}
}

// newStartError is for a program that cannot be started as the pod names it.
func newStartError(code int, cause error) error {
	return &exitError{code, &runner.PodError{Reason: "StartError", Err: cause}}
}

// outOfMemoryError is the cause of an exitError.
type outOfMemoryError struct{ error }

func (outOfMemoryError) ExitReason() string { return "OOMKilled" }
