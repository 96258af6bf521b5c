package netns

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// Permitted returns nil where the process may make network namespaces, and else why not.
func Permitted() error {
	ns, err := New()
	if err != nil {
		return err
	}
	return ns.Close()
}

// Reexec runs this program again, with the same arguments and standard streams and env added to its environment, in a
// network namespace of its own, and waits for its end. Where the process may not make network namespaces, the child
// gets a user namespace too, in which it is root. Signals are passed on; the child does not outlive the process.
// It returns the child's exit code (128 and the signal's number where a signal ended it), or an error where it could
// not be started. The caller should end then. The child finds env and must not call Reexec again; its loopback
// interface is up once it has called Loopback.
//
// Root is re-executed too, so that the host's own interfaces and rules are never touched.
func Reexec(env ...string) (code int, err error) {
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Args[0] = os.Args[0]
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr

	cmd.Env = append(os.Environ(), env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET, Pdeathsig: unix.SIGKILL}
	if Permitted() != nil {
		cmd.SysProcAttr.Cloneflags |= unix.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}}
	}

	signals := make(chan os.Signal, 16)
	signal.Notify(signals, unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2)
	defer signal.Stop(signals)

	runtime.LockOSThread() // Pdeathsig looks at the thread
	defer runtime.UnlockOSThread()

	if err := cmd.Start(); err != nil {
		return 0, fmt.Errorf("netns: running %s in a namespace: %w", os.Args[0], err)
	}

	// A terminal sends its signals to the child too.
	_, terr := unix.IoctlGetTermios(0, unix.TCGETS)
	tty := terr == nil

	ended := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case s := <-signals:
				if !tty || s != unix.SIGINT && s != unix.SIGQUIT {
					_ = cmd.Process.Signal(s) // it may have ended
				}
			case <-ended:
				return
			}
		}
	})

	err = cmd.Wait()
	close(ended)
	wg.Wait()

	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		if st, ok := exit.Sys().(syscall.WaitStatus); ok && st.Signaled() {
			return 128 + int(st.Signal()), nil
		}
		return exit.ExitCode(), nil
	}

	if err != nil {
		return 0, fmt.Errorf("netns: waiting for %s: %w", os.Args[0], err)
	}

	return 0, nil
}

// Loopback brings the loopback interface of the process's own namespace up.
func Loopback() error {
	ns, err := Self()
	if err != nil {
		return err
	}
	return errors.Join(ns.Up("lo"), ns.Close())
}
