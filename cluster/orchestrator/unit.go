package orchestrator

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

//go:embed orchestrator.service
var systemdUnit string

func printUnit(_ context.Context, call *Call) error {
	name := call.program.Name
	rename := strings.NewReplacer(
		`"orchestrator `, `"`+name+` `,
		"Description=clusterparts orchestrator", "Description=clusterparts "+name,
		"/bin/orchestrator ", "/bin/"+name+" ",
	)

	return call.printf("%s", rename.Replace(systemdUnit))
}

// podsUnitSettings is the drop-in that systemdUnit writes for the unit of the pods.
const podsUnitSettings = `[Unit]
RefuseManualStop=yes
IgnoreOnIsolate=yes
After=remote-fs.target
[Service]
ExitType=cgroup
`

func dropInPath(unit string) string { return "/run/systemd/system/" + unit + ".d/upkeep.conf" }

// protectPodsUnit writes the drop-in on a machine whose program was upgraded without its unit. A failure does not keep
// the node from starting.
//
// stored: v0.4.0
func (p *program) protectPodsUnit(ctx context.Context, log *slog.Logger) {
	if p.podsUnitCgroup() == "" {
		return
	}

	if err := ensureDropIn(ctx, p.podsUnit()); err != nil {
		log.Warn("an update of the machine's packages may end all containers; install the program's present unit",
			"error", err)
	}
}

func ensureDropIn(ctx context.Context, unit string) error {
	refusesStop, err := runSystemctl(ctx, "show", "--value", "--property=RefuseManualStop", unit)
	if err != nil || refusesStop == "yes" {
		return err
	}

	path := dropInPath(unit)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(path, []byte(podsUnitSettings), 0o644); err != nil {
		return err
	}

	_, err = runSystemctl(ctx, "daemon-reload")
	return err
}

func (p *program) podsUnit() string { return p.Name + "-pods.service" }

// checkUnitIsNotRestarting fails while systemd keeps restarting the program, as after "leave". The next start would
// make the node's directory again, and could join with a token from the settings.
func (p *program) checkUnitIsNotRestarting(ctx context.Context) error {
	if p.podsUnitCgroup() == "" { // the unit has not been started
		return nil
	}

	state, err := p.readUnitState(ctx)
	if err != nil {
		return fmt.Errorf("checking the unit %s: %w", p.Name, err)
	}
	if state == "activating" {
		return fmt.Errorf(`systemd keeps restarting the node; stop it with "systemctl disable --now %s"`, p.Name)
	}

	return nil
}

func (p *program) readUnitState(ctx context.Context) (string, error) {
	return runSystemctl(ctx, "show", "--value", "--property=ActiveState", p.Name+".service")
}

// stopPodsUnit ends the unit that the program's unit has started for the pods. The unit stays while a node with another
// directory may use it, since systemd would kill that node's pods.
func (p *program) stopPodsUnit(ctx context.Context) error {
	cgroup := p.podsUnitCgroup()
	if cgroup == "" || hasPodProcesses("/sys/fs/cgroup"+cgroup) {
		return nil
	}

	state, err := p.readUnitState(ctx)
	if err == nil && slices.Contains([]string{"inactive", "failed"}, state) {
		err = stopProtectedUnit(ctx, p.podsUnit())
	}
	if err != nil {
		return fmt.Errorf("stopping the unit %s-pods: %w", p.Name, err)
	}

	return nil
}

// stopProtectedUnit first takes away the drop-in, with which systemd would refuse.
func stopProtectedUnit(ctx context.Context, unit string) error {
	path := dropInPath(unit)
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	_ = os.Remove(filepath.Dir(path)) // it stays if it has the operator's files

	if _, err := runSystemctl(ctx, "daemon-reload"); err != nil {
		return err
	}

	_, err := runSystemctl(ctx, "stop", unit)
	return err
}

// hasPodProcesses ignores the child "node" of the unit's cgroup, which has the unit's own process.
func hasPodProcesses(cgroupDir string) bool {
	children, _ := os.ReadDir(cgroupDir) // the unit may just have ended
	return slices.ContainsFunc(children, func(child os.DirEntry) bool {
		events, _ := os.ReadFile(filepath.Join(cgroupDir, child.Name(), "cgroup.events")) // only a cgroup has the file
		return child.Name() != "node" && strings.Contains(string(events), "populated 1")
	})
}

func runSystemctl(ctx context.Context, args ...string) (output string, err error) {
	var complaint strings.Builder
	cmd := exec.CommandContext(ctx, "systemctl", args...)
	cmd.Stderr = &complaint

	printed, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("systemctl %s: %w: %s", args[0], err, strings.TrimSpace(complaint.String()))
	}

	return strings.TrimSpace(string(printed)), nil
}
