package dispatcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	greetingTimeout = 10 * time.Second // for each step that waits for a peer whose key is not known to be good
	maxClientHello  = 16 << 10         // bytes
)

func (d *Dispatcher) serveWorker(ctx context.Context, raw net.Conn) error {
	defer context.AfterFunc(ctx, func() { raw.Close() })()
	if err := d.awaitHandshake(ctx); err != nil {
		d.turnAway(raw, !errors.Is(err, errNotUp))
		return err
	}

	_ = raw.SetDeadline(time.Now().Add(greetingTimeout))
	var hello workerapi.Hello

	c, keyID, err := d.cfg.Secure(raw)
	if err == nil {
		err = workerapi.Receive(c, &hello)
	}
	if err != nil {
		return err
	}

	from, _ := netip.ParseAddrPort(c.RemoteAddr().String())
	refusal := d.checkHello(ctx, hello, keyID)
	if refusal == nil {
		refusal = d.checkNoOtherHolder(ctx, hello.Name, hello.Process, from.Addr())
	}

	_ = raw.SetDeadline(time.Now().Add(greetingTimeout))
	if err := cmp.Or(workerapi.Send(c, d.makeWelcome(refusal)), refusal); err != nil {
		return err
	}

	_ = raw.SetDeadline(time.Time{})
	d.lastArrival.Store(new(time.Now()))
	s := d.newSession(c, from, hello, keyID)
	defer d.cfg.CheckWorker(s.worker)
	defer d.removeSession(s)

	if err := s.checkKey(ctx); err != nil { // followKeys did not know of the session yet
		return err
	}

	life, end := context.WithCancel(ctx)
	defer s.signing.Wait()
	defer end()

	s.life = life
	return s.link.Run(ctx)
}

var errNotUp = errors.New("the server is not Up")

// awaitHandshake waits until the server can take one more worker. All that can fail for lack of time comes before the
// handshake, which is the costly step, so that none is made in vain.
func (d *Dispatcher) awaitHandshake(ctx context.Context) error {
	if !d.cfg.IsUp() {
		return errNotUp
	}

	ctx, cancel := context.WithTimeout(ctx, d.cfg.Timings.Lease*3/4) // the worker waits for a Lease
	defer cancel()

	// This keeps a worker from a server that is cut off, and brings the replica all that the worker has written.
	if _, err := d.cfg.Store.Get(retry.HideDeadline(ctx), schema.Settings); err != nil {
		return fmt.Errorf("reaching a majority: %w", err)
	}

	if err := d.entrance.awaitTurn(ctx); err != nil {
		return err
	}
	return d.handshakes.takeTokens(ctx, 1)
}

// turnAway answers in the place of a handshake.
func (d *Dispatcher) turnAway(raw net.Conn, isUp bool) {
	d.lastTurnedAway.Store(new(time.Now()))
	d.lastArrival.Store(new(time.Now()))

	_ = raw.SetDeadline(time.Now().Add(greetingTimeout))
	notReady := workerapi.NewNotReady(d.cfg.Store.Stats().Cluster, isUp)
	if _, err := raw.Write(notReady[:]); err == nil {
		// Closing with unread bytes would reset the connection, and some systems then drop the answer.
		_, _ = io.CopyN(io.Discard, raw, maxClientHello)
	}
}

// makeWelcome tells the settings only to a worker whose key is good.
func (d *Dispatcher) makeWelcome(refusal error) workerapi.Welcome {
	welcome := workerapi.Welcome{
		Version: workerapi.Version,
		Server:  d.cfg.Server,
		Cluster: d.cfg.Store.Stats().Cluster,
		Failure: workerapi.Describe(refusal),
	}

	if refusal == nil || welcome.Failure.Field != nil {
		welcome.Settings = new(d.cfg.WorkerSettings())
	}

	return welcome
}

// checkHello returns why the server refuses a worker, or nil.
func (d *Dispatcher) checkHello(ctx context.Context, hello workerapi.Hello, keyID string) error {
	settings, err := d.cfg.Store.Get(ctx, schema.Settings, raftstore.Local())
	if err != nil {
		return fmt.Errorf("%w: its store has stopped", workerapi.ErrUnavailable)
	} else if len(hello.Name) > 63 {
		return trust.ErrUnknown
	} else if err := d.readKey(ctx, hello.Name, keyID); err != nil {
		return err
	}

	errs := validation.FieldErrors{Object: "cluster.Config"}
	if most := max(d.cfg.Timings.Failover, 5*time.Minute); hello.Failover < 2*time.Second || hello.Failover > most {
		// Forget waits for it.
		errs.Addf("Failover", "is %v; must be 2s to %v for a worker of these servers", hello.Failover, most)
	}

	// While the ranges grow, a worker may have the new ones before this server.
	if !workerapi.Covers(hello.Pods, d.cfg.Network.Pods) {
		errs.Addf("PodNetwork.Pods", "is %v; the server %s has %v", hello.Pods, d.cfg.Server, d.cfg.Network.Pods)
	}

	return cmp.Or(hello.Settings.Check(settings.Value), errs.Err())
}
