package apitest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/apiserver/apitest/internal/testcluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
)

// Container is one run of a pod's container. Do not modify its maps and slices.
type Container struct {
	Namespace, Pod, Name string
	Node                 string
	Labels               map[string]string // of the pod
	Image                string
	Command              []string          // the command and its arguments, as written
	Env                  map[string]string // includes the variables from ConfigMaps and Secrets
	// Mounts maps each mountPath of the container to its directory or file on this machine.
	Mounts   map[string]string
	Restarts int
	// Completes reports whether the container is meant to exit: it is an init container, or its pod's restartPolicy is
	// not Always.
	Completes bool

	// Log takes the container's output, which kubectl logs shows.
	Log io.Writer
	// Listen opens one of the pod's ports, given its name or number.
	Listen func(port string) (net.Listener, error)
	// Dial connects from the pod to an address, or to a service such as "db.default:5432".
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

// Pretend is the default of Config.Run. A container that is meant to exit succeeds at once. Any other container runs
// until it is stopped.
func Pretend(ctx context.Context, c Container) error {
	testcluster.Pretend(ctx, c.Log, c.Image, c.Completes)
	return nil
}

// Exit is an error that Config.Run returns to make a container exit with that code. Any other error means the code 1.
type Exit int

// Error returns a text such as "exit status 2".
func (e Exit) Error() string { return fmt.Sprint("exit status ", int(e)) }

// ExitCode returns the container's exit code.
func (e Exit) ExitCode() int { return int(e) }

// containers is the runner of the cluster.
type containers struct {
	run   func(context.Context, Container) error
	ready func(Container) bool
}

func (all *containers) runContainer(ctx context.Context, r runner.Running, completes bool) error {
	c, err := describeContainer(r)
	if err != nil {
		return err
	}

	c.Completes = completes
	if all.run == nil {
		return Pretend(ctx, c)
	}

	return all.run(ctx, c)
}

func (all *containers) probeReadiness(_ context.Context, r runner.Running) error {
	if all.ready == nil {
		return nil
	}
	c, err := describeContainer(r)
	if err == nil && !all.ready(c) {
		err = errors.New("the test says that it is not ready")
	}
	return err
}

func describeContainer(r runner.Running) (Container, error) {
	c := Container{
		Namespace: r.Namespace,
		Pod:       r.Name,
		Name:      cmp.Or(r.Container, "main"),
		Node:      r.Status.Node,
		Labels:    r.Labels,
		Image:     r.Image,
		Command:   slices.Concat(r.Command, r.Args),
		Env:       map[string]string{},
		Mounts:    map[string]string{},
		Restarts:  r.Status.Restarts,
		Log:       r.Log,
		Listen:    r.Listen,
		Dial:      r.Network.DialContext,
	}

	for _, m := range r.Mounts {
		c.Mounts[m.Path] = filepath.Join(r.VolumeDir(m.Volume), m.SubPath)
	}

	env, err := r.Environ(nil)
	if err != nil {
		return c, err
	}

	for _, pair := range env.Entries() {
		name, value, _ := strings.Cut(pair, "=")
		c.Env[name] = value
	}

	return c, nil
}
