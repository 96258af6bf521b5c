package uplink

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// A twin is a cluster with the CA of the worker's cluster and another ID. A restore or a recovery makes one, and the
// worker is to follow it only if its own cluster is gone.

const twinCure = "stop that server, move its subdirectory store away, and let it join again"

// twinNotice is the server of a twin that the worker has last refused. It is safe for concurrent use.
type twinNotice struct {
	report func(reason string) // it may be nil

	mu   sync.Mutex
	addr string // "" if there is none
}

func (n *twinNotice) begin(addr, reason string) {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.addr = addr
	if n.report != nil {
		n.report(reason)
	}
}

func (n *twinNotice) currentAddr() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.addr
}

// end leaves the notice of another server in place.
func (n *twinNotice) end(addr string) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if n.addr == addr && n.report != nil {
		n.addr = ""
		n.report("")
	}
}

// checkCluster fails if the worker must not believe the server that has sent a Welcome, not even its refusal.
func (u *Uplink) checkCluster(ctx context.Context, addr string, welcome *workerapi.Welcome) error {
	key := u.cfg.Credentials
	if welcome.Cluster == "" || welcome.Cluster == key.Cluster() {
		return nil
	}

	err := key.CheckNotLeft(welcome.Cluster)
	if errors.Is(err, credentials.ErrFormerCluster) {
		return u.refuseTwin(addr, fmt.Sprintf("the server %s runs a cluster that this worker has left; %s. "+
			"If that cluster is the right one, stop the other one, and remove %s on this worker",
			welcome.Server, twinCure, key.FormerClustersPath()))
	}
	if err != nil {
		return err
	}

	if own := u.findOwnServer(ctx, addr); own != "" {
		return u.refuseTwin(addr, fmt.Sprintf("the server %s runs another cluster than %s, as after a restore or a "+
			"recovery; %s. If that cluster is the right one, do so on %[2]s and its peers instead",
			welcome.Server, own, twinCure))
	}

	return context.Cause(ctx) // the search may have been cut short
}

func (u *Uplink) refuseTwin(addr, reason string) error {
	u.twin.begin(addr, reason)
	return errors.New(reason)
}

// findOwnServer returns the name of a server of the worker's cluster that answers, or "". That server needs no
// majority, since it loses that for a moment in each election.
func (u *Uplink) findOwnServer(ctx context.Context, except string) string {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	addrs := u.listServers(ctx)
	found := make(chan string, len(addrs))

	var asking sync.WaitGroup
	for _, addr := range addrs {
		if addr == except {
			continue
		}

		asking.Go(func() {
			if server, isOwn := u.identifyServer(ctx, addr); isOwn {
				found <- server
				cancel()
			}
		})
	}

	asking.Wait()
	close(found)
	return <-found
}

// identifyServer returns the name or the address of a server that has a cluster, or "", and whether that cluster is the
// worker's. The Hello has no name, so that the server refuses it, and ends no session for it.
func (u *Uplink) identifyServer(ctx context.Context, addr string) (server string, isOwn bool) {
	dialing, cancel := context.WithTimeout(ctx, u.dialTimeout())
	defer cancel()

	raw, err := u.cfg.Network.DialContext(dialing, "tcp", addr)
	if err != nil {
		return "", false
	}
	defer raw.Close()
	defer context.AfterFunc(ctx, func() { raw.Close() })()

	var welcome workerapi.Welcome
	_, err = u.exchangeGreetings(raw, workerapi.Hello{Version: workerapi.Version}, &welcome)

	own := u.cfg.Credentials.Cluster()
	switch answer, isNotReady := errors.AsType[workerapi.NotReady](err); {
	case isNotReady && !answer.IsOf(""):
		return addr, answer.IsOf(own)
	case err == nil && welcome.Cluster != "":
		return welcome.Server, welcome.Cluster == own
	}
	return "", false
}

// WatchTwin calls Config.FoundTwin with "" once the twin's server is stopped or has joined. It returns when ctx ends.
func (u *Uplink) WatchTwin(ctx context.Context) {
	for retry.Sleep(ctx, u.timings.Restart) {
		addr := u.twin.currentAddr()
		if addr == "" {
			continue
		}

		server, isOwn := u.identifyServer(ctx, addr)
		isOver := server == "" || isOwn
		if isOver && ctx.Err() == nil {
			u.twin.end(addr)
		}
	}
}
