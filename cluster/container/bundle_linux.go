package container

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/device"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podhost"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const defaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// bundle is all that a run needs in its directory. The sources of the spec's binds, and its namespaces, may be relative
// to that.
type bundle struct {
	spec  specs.Spec
	plan  keeper.Plan
	files map[string][]byte

	programs []string // the runtimes to try
	imageID  string
	configID string // image.Image.ID
	baseEnv  map[string]string
	env      runner.Environment
	devices  device.Edits
}

func (c *containerRun) fieldError(path, format string, args ...any) error {
	return &clusterparts.FieldError{Object: "Pod " + c.pod.Key(), Path: path, Reason: fmt.Sprintf(format, args...)}
}

// podError is fieldError for a fault that the pod would have on every node.
func (c *containerRun) podError(path, format string, args ...any) error {
	return &runner.PodError{Err: c.fieldError(path, format, args...)}
}

// prepare does all that precedes a start, what is quick first.
func (c *containerRun) prepare(ctx context.Context) (*bundle, error) {
	if c.pod.Image == "" {
		return nil, c.fieldError("image", "is required, since this node runs only containers")
	}

	if err := c.checkFitsGVisor(); err != nil {
		return nil, err
	}
	if err := podhost.Check(c.ownHostname()); err != nil {
		return nil, err
	}

	var err error
	c.usersObstacle, err = c.findUsersObstacle(c.id, c.pod)
	if err != nil {
		return nil, err
	}
	if err := c.declareGuards(true); err != nil {
		return nil, err
	}

	programs, err := c.findPrograms(c.pod.RuntimeClass)
	if err != nil {
		return nil, err
	}

	if err := c.awaitVolumes(ctx); err != nil {
		return nil, err
	}

	b := c.newBundle()
	b.programs = programs
	if err := errors.Join(c.addVolumes(b), c.confine(b)); err != nil {
		return nil, err
	}
	if err := c.use.inTurn(ctx, c.settleUsers); err != nil {
		return nil, err
	}

	register := func() error { return c.registerPod(c.id, c.pod.PodStateDir, c.whole.KeepFiles) }
	if err := c.use.inTurn(ctx, register); err != nil {
		return nil, fmt.Errorf("making the directory of the pod's containers: %w", err)
	}

	c.reach("registered")
	img, err := c.findImage(ctx)
	if err != nil {
		return nil, err
	}

	if err := c.fillImageVolumes(ctx, b); err != nil {
		return nil, err
	}

	c.reach("pulled")
	b.imageID, b.configID = nameByDigest(img), img.ID
	if err := c.awaitDevices(ctx, b); err != nil {
		return nil, err
	}
	if err := c.addProgram(ctx, b, img); err != nil {
		return nil, err
	}
	if err := c.addInit(b); err != nil {
		return nil, err
	}
	if err := c.addDevices(b); err != nil {
		return nil, err
	}

	c.addEtc(ctx, b)
	c.addMessageFile(b)
	c.addLimits(b)
	b.orderMounts(img.Volumes)
	if err := errors.Join(c.fitToGVisor(b), c.joinUsers(b), c.joinTarget(b)); err != nil {
		return nil, err
	}

	return b, c.use.inTurn(ctx, func() error {
		if err := errors.Join(c.openVolumes(ctx), c.makeMountPoints(ctx)); err != nil {
			return err
		}
		if err := c.applyPodSize(ctx, c.id, *c.sized.Load()); err != nil {
			return err
		}
		return c.joinPIDs(ctx, b)
	})
}

func (c *containerRun) pull(ctx context.Context, name string, policy workload.PullPolicy) (image.Image, error) {
	o := image.PullOptions{Policy: image.Policy(policy.For(name)), Lease: leaseOf(c.id), Backoff: true}
	for _, config := range c.pod.PullConfigs {
		credentials, err := image.ParsePullSecret(config)
		if err != nil {
			c.pod.Logger.Warn("a pull secret is left out", "pod", c.pod.Key(), "error", err)
		}
		o.Credentials = append(o.Credentials, credentials...)
	}

	report := c.progress()
	slow := time.AfterFunc(time.Second, func() {
		if !showsPullError(c.pod.Status) { // which says more
			c.pod.Agent.Waits("pulling " + name + ": the registry has not answered yet")
		}
	})
	defer slow.Stop()

	var began time.Time
	tellPulling := func() {
		if began.IsZero() {
			began = time.Now()
			podevents.Tell(c.pod.Agent, podevents.Pulling, fmt.Sprintf("Pulling image %q", name))
		}
	}

	o.Started = tellPulling
	o.Progress = func(p image.Progress) {
		slow.Stop()
		tellPulling() // it may be waiting for another pod's pull
		report("pulling %s: %s", name, p)
	}

	img, err := c.cfg.Images.Pull(ctx, name, o)
	if err == nil {
		podevents.Tell(c.pod.Agent, podevents.Pulled, describePull(name, img, began))
	}

	return img, err
}

// describePull has a kubelet's words. The time is zero if no registry was asked.
func describePull(name string, img image.Image, began time.Time) string {
	if began.IsZero() {
		return podevents.DescribePresentImage(name)
	}

	const format = "Successfully pulled image %q in %v (%[2]v including waiting). Image size: %d bytes."
	return fmt.Sprintf(format, name, time.Since(began).Truncate(time.Millisecond), img.Bytes)
}

// progress returns a function that puts a message into the pod's status, unless it has done so within a second.
func (c *containerRun) progress() func(format string, args ...any) {
	var last time.Time
	return func(format string, args ...any) {
		if time.Since(last) >= time.Second {
			last = time.Now()
			c.pod.Agent.Waits(fmt.Sprintf(format, args...))
		}
	}
}

// addProgram says what runs, as whom and with which variables.
func (c *containerRun) addProgram(ctx context.Context, b *bundle, img image.Image) error {
	b.plan.Layers, b.plan.UserXattrs, b.plan.StopSignal = img.Layers, img.UserXattr, signalNumber(img.StopSignal)
	user, home, err := c.findUser(img)
	if err != nil {
		return err
	}

	b.baseEnv = map[string]string{"PATH": defaultPath, "HOME": home, "HOSTNAME": c.hostname()}
	if c.pod.TTY {
		b.baseEnv["TERM"] = "xterm"
	}

	for _, entry := range img.Env {
		if name, value, _ := strings.Cut(entry, "="); name != "" {
			b.baseEnv[name] = value
		}
	}

	if c.cfg.ServiceLinks && !c.pod.NoServiceLinks {
		maps.Copy(b.baseEnv, c.pod.ServiceLinks(ctx))
	}

	if c.pod.NetNS == "" && !c.pod.HostNetwork {
		where := c.pod.PodVariables()
		// Paths of the machine.
		maps.DeleteFunc(where, func(name, _ string) bool { return strings.HasPrefix(name, "VOLUME_") })
		maps.Copy(b.baseEnv, where)
	}

	maps.Copy(b.baseEnv, b.devices.Env)
	b.env, err = c.pod.Environ(b.baseEnv)
	if err != nil {
		return err
	}

	args, err := b.env.Expand(slices.Concat(c.pod.Command, c.pod.Args))
	if err != nil {
		return err
	}

	runsNothing := c.pod.Idle && len(args) == 0
	if len(c.pod.Command) == 0 && !runsNothing {
		if len(args) == 0 {
			args = img.Cmd
		}
		if !slices.Equal(img.Entrypoint, []string{""}) { // which is how a Dockerfile takes back that of its base
			args = slices.Concat(img.Entrypoint, args)
		}
	}

	if len(args) == 0 && (!runsNothing || !hasInitProgram) {
		return c.podError("command", "is required, since the image has none")
	}

	p := b.spec.Process
	p.Args, p.Env, p.User, p.Cwd = args, b.env.Entries(), user, path.Join("/", cmp.Or(c.pod.WorkDir, img.WorkingDir))
	if slices.ContainsFunc(slices.Concat(p.Args, p.Env), func(s string) bool { return strings.Contains(s, "\x00") }) {
		return c.podError("env", "or the command has a zero byte")
	}

	return nil
}

// signalNumber reads a STOPSIGNAL as Docker does, since each runtime knows other names. It returns "" for an unknown
// one.
func signalNumber(name string) string {
	const firstRealTime, last = 34, 64 // as glibc has them
	name = strings.TrimPrefix(strings.ToUpper(name), "SIG")
	number, _ := strconv.Atoi(name)
	for prefix, base := range map[string]int{"RTMIN": firstRealTime, "RTMAX": last} {
		if rest, isRealTime := strings.CutPrefix(name, prefix); isRealTime {
			if offset, err := strconv.Atoi(cmp.Or(rest, "0")); err == nil {
				number = base + offset
			}
		}
	}

	number = cmp.Or(number, int(unix.SignalNum("SIG"+name)))
	if number < 1 || number > last {
		return ""
	}

	return strconv.Itoa(number)
}

// writeBundle makes the directory of a run. The plan comes last, since it says that the run can be started.
func (m *linuxMachine) writeBundle(b *bundle, ref keeper.Ref, program string) error {
	dir := m.dir.Run(ref)
	locate := func(name string) string {
		if name == "" || filepath.IsAbs(name) {
			return name
		}
		return filepath.Join(dir, name)
	}

	plan := b.plan
	plan.Runtime = program
	plan.Flags = slices.Concat(m.runtimeFlags(program), plan.Flags)
	plan.Cgroup = m.runCgroup(ref)

	// The bundle stays as it is, since the next runtime may get it too.
	linux := *b.spec.Linux
	linux.Namespaces = slices.Clone(linux.Namespaces)
	linux.CgroupsPath = string(plan.Cgroup)
	spec := b.spec
	spec.Linux = &linux
	spec.Mounts = slices.Clone(spec.Mounts)

	for i, mount := range spec.Mounts {
		switch {
		case mount.Type != "bind" || filepath.IsAbs(mount.Source):
		case plan.FirstID != 0:
			spec.Mounts[i].Source = filepath.Join(keeper.MappedRunDir, mount.Source)
		default:
			spec.Mounts[i].Source = locate(mount.Source)
		}
	}

	for i, namespace := range linux.Namespaces {
		linux.Namespaces[i].Path = locate(namespace.Path)
	}

	data, err := json.Marshal(spec)
	if err != nil {
		return err
	}

	if err := os.Mkdir(dir, 0o700); err != nil && (!ref.IsKept() || !errors.Is(err, fs.ErrExist)) {
		return err
	}

	for name, text := range b.files {
		err = errors.Join(err, writeRunFile(locate(name), text))
	}

	if err = errors.Join(err, ref.WriteFile(locate(keeper.SpecFile), data)); err != nil {
		return err
	}

	return plan.Write(m.dir, ref)
}

// writeRunFile writes one of bundle.files.
func writeRunFile(path string, text []byte) error {
	mode := fs.FileMode(0o644)
	switch filepath.Base(path) {
	case messageFile:
		mode = 0o666
	case initFile:
		mode = 0o555
	}

	return errors.Join(os.WriteFile(path, text, mode), os.Chmod(path, mode)) // whatever the umask
}
