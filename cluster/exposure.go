package cluster

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/internal/loopback"
)

// podKind is what Open can tell about the pods of a node. A pod that is a program lets whoever may put pods act as the
// node's user, so such a node needs credentials against the other users of its machine too.
type podKind int

const (
	noPrograms    podKind = iota // no pods, or Goroutines
	maybePrograms                // the application's own Run, which may start processes or call Processes
	programs                     // Processes, or containers
)

// podKind must be called before the defaults combine the runners.
func (c *Config) podKind() podKind {
	// All values of one method have the same code. Running.RejectPrograms covers a runner that hides behind another.
	isRun := func(method any) bool { return reflect.ValueOf(c.Run).Pointer() == reflect.ValueOf(method).Pointer() }

	switch {
	case slices.ContainsFunc(c.Addons, runsImages) || isRun(Processes{}.Run):
		return programs
	case c.Run == nil || isRun(Goroutines{}.Run):
		return noPrograms
	}
	return maybePrograms
}

// needsProtection is false if the application has asked for an open port, or nothing outside the process can reach it.
func (c *Config) needsProtection() bool {
	_, isInProcess := c.Network.(loopback.InProcessNetwork)
	return !c.Insecure && !isInProcess
}

// isLoneAndNew reports whether the node is about to found a cluster of one. Credentials then lock nobody out.
func (c *Config) isLoneAndNew() bool {
	// A node that has only lost its store may still have a cluster, which would call it.
	isPresent := func(name string) bool {
		_, err := os.Lstat(filepath.Join(c.Dir, name))
		return !errors.Is(err, fs.ErrNotExist)
	}
	hasRun := slices.ContainsFunc([]string{"store", "gossip", "pods"}, isPresent)

	return len(c.Join) == 0 && c.BootstrapExpect == 1 && !hasRun
}

// checkProtection comes before anything is written. A lone new node whose pods may be programs gets NewCluster.
func (s *server) checkProtection() error {
	c := &s.cfg
	if !c.needsProtection() || c.Token != "" || c.TLS != nil || credentials.Exist(credentialsDir(c.Dir)) {
		return nil
	}

	switch {
	case s.podKind != noPrograms && c.isLoneAndNew():
		c.Token = NewCluster
		s.hasImpliedToken = true
	case loopback.IsExposed(c.Network, c.Listen):
		return errExposedPort(c.Listen)
	case s.podKind == programs:
		return errOpenToPrograms()
	}

	return nil
}

// checkBoundPort does not trust the resolver, which may have given localhost another address.
func (s *server) checkBoundPort() error {
	if s.isExposed() && !s.cfg.Insecure {
		return errExposedPort(s.port.Addr().String())
	}
	return nil
}

func (s *server) isExposed() bool {
	return s.tls == nil && loopback.IsExposed(s.cfg.Network, s.port.Addr().String())
}

// checkTunedStore catches a Tune that has taken the TLS from the store. Beyond loopback the store checks that itself.
func (s *server) checkTunedStore() error {
	isPlain := s.tls == nil || s.parts.Store != nil && s.parts.Store.TLS == nil
	s.rejectsPrograms = isPlain && s.cfg.needsProtection()

	if s.rejectsPrograms && s.podKind == programs {
		return configFault("Tune", "leaves Parts.Store without TLS, so any user of this machine could run programs; "+
			"keep its TLS, or set Insecure")
	}
	return nil
}

// foundImpliedAuthority precedes the store. After a crash, a store without credentials would count as an existing plain
// cluster.
func (s *server) foundImpliedAuthority() error {
	if !s.hasImpliedToken {
		return nil
	}

	s.hasMadeAuthority = true
	return s.credentials.Found()
}

// rejectPrograms is behind Running.RejectPrograms. Failing the pod would not do: the process of an earlier release may
// be running, and has to be found again once the node has its setting.
func (w *wiring) rejectPrograms(ctx context.Context) error {
	err := errOpenToPrograms()
	w.stopForFault(err)

	<-ctx.Done()
	if errors.Is(context.Cause(ctx), ErrNodeClosed) {
		return ErrDetached
	}
	return err
}

// reportExposure reminds the operator of a cluster that was upgraded with Insecure of the step that is left.
func (s *server) reportExposure() {
	if s.isExposed() {
		s.conditions.Report(conditions.Unauthenticated,
			"whoever reaches "+s.port.Addr().String()+" can run pods and read all data; set Config.Token")
	}
}

const credentialsAdvice = "give a first or restored node NewCluster and the others a token of its cluster, or set " +
	"Insecure. An existing directory without credentials opens whole with Insecure, and an existing plain cluster " +
	"upgrades with Insecure first, since adding credentials needs all nodes stopped"

func errExposedPort(addr string) error {
	return configFault("Token", "or TLS is required, since other machines may reach "+addr+": "+credentialsAdvice)
}

func errOpenToPrograms() error {
	return configFault("Token", "or TLS is required on loopback too, since the node runs processes or containers "+
		"for whoever reaches it: "+credentialsAdvice)
}
