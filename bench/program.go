package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts/bench/contender"
)

// embedResult holds the results of one run of a contender's program.
type embedResult struct {
	contender.Figures
	logged int // bytes that it printed
}

// runEmbed runs a contender's program once to measure the cost of embedding it.
func runEmbed(ctx context.Context, path string) (embedResult, error) {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return embedResult{}, errNoPeer
	}

	dir, err := os.MkdirTemp("", "bench")
	if err != nil {
		return embedResult{}, err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // best-effort cleanup

	file := filepath.Join(dir, "figures")
	var printed bytes.Buffer
	cmd := exec.CommandContext(ctx, path, "embed", file)

	cmd.Stdout, cmd.Stderr = &printed, &printed
	if err := cmd.Run(); err != nil {
		return embedResult{}, fmt.Errorf("%s: %w: %s", filepath.Base(path), err, outputTail(printed.Bytes()))
	}

	text, err := os.ReadFile(file)
	if err != nil {
		return embedResult{}, err
	}

	out := embedResult{logged: printed.Len()}
	return out, json.Unmarshal(text, &out.Figures)
}

// runWork runs a workload of a contender's program once and returns its figures.
func runWork(ctx context.Context, path, work string, args ...string) (contender.Figures, error) {
	return runWrappedWork(ctx, nil, path, work, args...)
}

// runWrappedWork is runWork with a command line, which may be empty, in front of the program's.
func runWrappedWork(
	ctx context.Context, wrapper []string, path, work string, args ...string,
) (f contender.Figures, err error) {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return f, errNoPeer
	}

	dir, err := os.MkdirTemp("", "bench")
	if err != nil {
		return f, err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // best-effort cleanup

	file := filepath.Join(dir, "figures")
	command := slices.Concat(wrapper, []string{path, work, file}, args)
	if text, err := exec.CommandContext(ctx, command[0], command[1:]...).CombinedOutput(); err != nil {
		return f, fmt.Errorf("%s %s: %w: %s", filepath.Base(path), work, err, outputTail(text))
	}

	text, err := os.ReadFile(file)
	if err != nil {
		return f, err
	}

	return f, json.Unmarshal(text, &f)
}

// workerProcess is a contender's program that does its work in turns.
type workerProcess struct {
	cmd   *exec.Cmd
	dir   string
	ask   io.WriteCloser
	told  *bufio.Reader
	wrong bytes.Buffer // what it printed on standard error
}

// startWorker starts a contender's program, with a fresh directory as its last argument, and waits for its first turn,
// which does not count.
func startWorker(ctx context.Context, path, work string, args ...string) (*workerProcess, error) {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil, errNoPeer
	}

	dir, err := os.MkdirTemp("", "bench")
	if err != nil {
		return nil, err
	}

	data := filepath.Join(dir, "data")
	t := &workerProcess{
		dir: dir,
		cmd: exec.CommandContext(ctx, path,
			slices.Concat([]string{work, filepath.Join(dir, "figures")}, args, []string{data})...),
	}

	t.cmd.Stderr = &t.wrong
	ask, err1 := t.cmd.StdinPipe()

	told, err2 := t.cmd.StdoutPipe()
	if err := errors.Join(err1, err2, os.Mkdir(data, 0o700)); err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}

	t.ask, t.told = ask, bufio.NewReader(told)
	if err := t.cmd.Start(); err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	if _, err := t.readFigure(); err != nil {
		return nil, errors.Join(err, t.close())
	}

	return t, nil
}

// runTurn lets the program work for one turn, and returns the figure that it prints.
func (t *workerProcess) runTurn() (float64, error) {
	if _, err := fmt.Fprintln(t.ask); err != nil {
		return 0, err
	}
	return t.readFigure()
}

func (t *workerProcess) readFigure() (float64, error) {
	line, err := t.told.ReadString('\n')
	if err != nil {
		return 0, fmt.Errorf("no figure after a turn: %w", err)
	}
	return strconv.ParseFloat(strings.TrimSpace(line), 64)
}

// close stops the program and returns its error, if any.
func (t *workerProcess) close() error {
	err := errors.Join(t.ask.Close(), t.cmd.Wait())
	if err != nil {
		err = fmt.Errorf("%w: %s", err, outputTail(t.wrong.Bytes()))
	}
	return errors.Join(err, os.RemoveAll(t.dir))
}

func outputTail(b []byte) []byte { return b[max(0, len(b)-400):] }

// peerPath is the path of a peer's program; peers/build puts it there.
func peerPath(name string) string { return filepath.Join(".peers", name) }

// built caches the stripped programs compiled during this run.
var built = struct {
	sync.Mutex
	dir   string
	paths map[string]string
}{paths: map[string]string{}}

// asReleased is the environment in which buildProgram builds as .ci/release does.
var asReleased = []string{"CGO_ENABLED=0", "GOFLAGS=-buildvcs=false -tags=grpcnotrace"}

func buildProgram(ctx context.Context, pkg string, env ...string) (string, error) {
	built.Lock()
	defer built.Unlock()

	if p, ok := built.paths[pkg]; ok {
		return p, nil
	}

	dir, err := builtDir()
	if err != nil {
		return "", err
	}

	out := filepath.Join(dir, strings.NewReplacer("/", "_", ".", "").Replace(pkg))
	// In whichever module.
	cmd := exec.CommandContext(ctx, "go", "build", "-C", pkg, "-trimpath", "-ldflags", "-s -w", "-o", out, ".")
	cmd.Env = append(os.Environ(), env...)
	if text, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("building %s: %w: %s", pkg, err, outputTail(text))
	}

	built.paths[pkg] = out
	return out, nil
}

// builtDir returns the output directory of buildProgram. The caller holds the lock of built.
func builtDir() (_ string, err error) {
	if built.dir == "" {
		built.dir, err = os.MkdirTemp("", "bench-ours")
	}
	return built.dir, err
}

// scratchDir returns a directory that is removed when bench exits.
func scratchDir() (string, error) {
	built.Lock()
	defer built.Unlock()
	dir, err := builtDir()
	if err != nil {
		return "", err
	}
	return os.MkdirTemp(dir, "state")
}

// removeBuilt removes the compiled programs and the scratch directories.
func removeBuilt() {
	built.Lock()
	defer built.Unlock()
	if built.dir != "" {
		_ = os.RemoveAll(built.dir)
		built.dir, built.paths = "", map[string]string{}
	}
}

// setupLines counts the lines that are not blank between the marks SETUP and END of a program's source.
func setupLines(path string) (float64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}

	n, in := 0, false
	for l := range strings.Lines(string(text)) {
		l = strings.TrimSpace(l)
		switch {
		case l == "// SETUP":
			in = true
		case l == "// END":
			in = false
		case in && l != "":
			n++
		}
	}

	if n == 0 {
		return 0, fmt.Errorf("%s: no lines between SETUP and END", path)
	}

	return float64(n), nil
}

// fileSizeMB is a file's size.
func fileSizeMB(path string) (float64, error) {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, errNoPeer
	}
	if err != nil {
		return 0, err
	}
	return float64(info.Size()) / 1e6, nil
}
