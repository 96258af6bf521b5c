package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/csi"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/uninstall"
)

// killPatience is for processes that hang in the kernel, as on a server of NFS that is gone.
const killPatience = 2 * time.Minute

// programEntries are all that this package makes in the node's directory.
var programEntries = []string{
	kubeconfigFile, serversFile, attemptFile, bootstrapFile, leftFile, useFile, successorLink,
	controlDir, imagesDir, containersDir, registryDir,
}

// dataEntries have the files that the operator and the program's own code put into the node's directory.
var dataEntries = []string{"custom", seccompDir}

type uninstallFlags struct{ force, dryRun bool }

func defineUninstallFlags(flags *flag.FlagSet) any {
	f := new(uninstallFlags)
	flags.BoolVar(&f.force, "force", false,
		"also delete the data of volumes, the kept files of pods, a server's store, and backups")
	flags.BoolVar(&f.dryRun, "dry-run", false, "only check whether the node can be removed")
	return f
}

func uninstallNode(ctx context.Context, call *Call) error {
	if runtime.GOOS != "linux" || os.Geteuid() != 0 {
		return errors.New("removing a node needs Linux and root")
	}

	s, name, flags := call.settings, call.program.Name, call.Flags.(*uninstallFlags)
	ctx, cancel := context.WithTimeout(ctx, killPatience)
	defer cancel()

	if err := call.program.checkUnitIsNotRestarting(ctx); err != nil {
		return err
	}

	traces := nodeTraces{hasDir: s.has("."), wasReadyServer: s.has(kubeconfigFile)}
	report, err := uninstall.Run(ctx, uninstall.Config{
		Node:        s.nodeConfig(),
		LogDir:      s.Logs.dirForShippers(),
		Force:       flags.force,
		DryRun:      flags.dryRun,
		Steps:       call.uninstallSteps(),
		Entries:     programEntries,
		DataEntries: dataEntries,
		Marks:       []string{attemptFile, containersDir + "/pods"},
	})

	loss, isLoss := errors.AsType[*uninstall.LossError](err)
	switch {
	case errors.Is(err, uninstall.ErrRunning):
		return fmt.Errorf(`the node is running; run "%s leave", or stop it with "systemctl disable --now %[1]s"`, name)
	case errors.Is(err, uninstall.ErrNotNodeDir):
		return fmt.Errorf("%s is not a node's directory; check -dir and the setting dir", s.Dir)
	case isLoss:
		return fmt.Errorf("%s. To delete all that, use -force", cause.Describe(loss))
	case err != nil:
		return err
	case flags.dryRun:
		return call.printf("The node in %s can be removed.\n", s.Dir)
	}

	if err := call.printf("%s", call.describeRemoval(report, traces)); err != nil {
		return err
	}

	return call.program.stopPodsUnit(ctx)
}

func (c *Call) uninstallSteps() []uninstall.Step {
	s := c.settings
	containers := container.Config{
		Dir:    s.path(containersDir),
		Cgroup: cmp.Or(s.Containers.Cgroup, c.program.podsUnitCgroup()),
	}

	return []uninstall.Step{
		func(ctx context.Context) error { return container.KillAll(ctx, containers) },
		func(context.Context) error { return csi.Uninstall(s.KubeletDir.path(), s.Dir) },
		func(context.Context) error { return ingress.Remove(s.Dir) },
	}
}

// podsUnitCgroup returns where the containers of the program's systemd unit are, or "".
func (p *program) podsUnitCgroup() string {
	cgroup := "/system.slice/" + p.podsUnit()
	if _, err := os.Stat("/sys/fs/cgroup" + cgroup); err != nil {
		return ""
	}
	return cgroup
}

// nodeTraces are what the node's directory has shown before it was removed.
type nodeTraces struct{ hasDir, wasReadyServer bool }

func (c *Call) describeRemoval(report uninstall.Report, traces nodeTraces) string {
	s, name := c.settings, c.program.Name
	text := fmt.Sprintf("The node in %s is removed.\n", s.Dir)
	if !traces.hasDir {
		text = fmt.Sprintf("%s does not exist. Whatever a node with that directory has left here is removed.\n", s.Dir)
	}

	for _, kept := range report.Kept {
		text += fmt.Sprintf("Kept %s: %s.\n", kept.Name, kept.Reason)
	}

	// The cluster may have refused this server because another server has its name.
	if report.Role == cluster.ServerRole && !traces.wasReadyServer {
		text += fmt.Sprintf("This server has never been ready. "+
			"Forget %s only if \"%s status\" lists it with this machine's address.\n", s.Name, name)
	} else if report.Role != "" && !report.WasClone { // a clone has the name of its original
		text += fmt.Sprintf("If its cluster goes on, run \"%s forget %s\" on a server.\n", name, s.Name)
	}

	return text
}
