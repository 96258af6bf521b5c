package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
)

var errDiffers = errors.New("the destination differs from the source")

func copyCommand(f *flag.FlagSet) func(context.Context, io.Writer, io.Writer) error {
	from := addEndpointFlags(f, "from", "`URL` of the source, such as http://127.0.0.1:2379; stop its writers first")
	to := addEndpointFlags(f, "to", "`URL` of the destination")
	overwrite := f.Bool("overwrite", false,
		"copy into a destination that has keys or leases, for example to repeat a copy that was interrupted")
	return func(ctx context.Context, stdout, _ io.Writer) error {
		source, err := from.dial(ctx)
		if err != nil {
			return err
		}
		defer source.conn.Close() //nolint:errcheck // nothing is buffered

		destination, err := to.dial(ctx)
		if err != nil {
			return err
		}
		defer destination.conn.Close() //nolint:errcheck // nothing is buffered

		return (&copier{source: source, destination: destination, overwrite: *overwrite, report: stdout}).copyAll(ctx)
	}
}

var firstKey, noEnd = []byte{0}, []byte{0}

var countAllKeys = &pb.RangeRequest{Key: firstKey, RangeEnd: noEnd, CountOnly: true}

func (c *copier) checkDestination(ctx context.Context, source *pb.ResponseHeader) error {
	keys, err := c.destination.Range(ctx, countAllKeys)
	var leases *pb.LeaseLeasesResponse
	if err == nil {
		leases, err = c.destination.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	}

	switch {
	case err != nil:
		return fmt.Errorf("reading the destination: %w", err)
	case keys.Header.ClusterId == source.ClusterId && keys.Header.Revision >= source.Revision:
		// Two new etcds can have one ID.
		return badFlag("-to", "is the same cluster as -from")
	case !c.overwrite && (keys.Count > 0 || len(leases.Leases) > 0):
		return fmt.Errorf("the destination has %d keys and %d leases; see -overwrite", keys.Count, len(leases.Leases))
	}

	return nil
}

// copier copies one revision. Leases keep their IDs, so that their holders can go on renewing them at the destination.
type copier struct {
	source, destination *etcd
	overwrite           bool

	mu            sync.Mutex // held across the write of a line
	report        io.Writer
	keys, leftOut int
	leases        []int64
	hasAdvanced   bool
}

const (
	copyPageKeys = 500
	copyWriters  = 64
)

func (c *copier) copyAll(ctx context.Context) error {
	page, err := c.source.Range(ctx, &pb.RangeRequest{Key: firstKey, RangeEnd: noEnd, Limit: copyPageKeys})
	var leases *pb.LeaseLeasesResponse
	if err == nil { // after the revision is chosen, so that none of its leases is missed
		leases, err = c.source.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	}
	if err != nil {
		return fmt.Errorf("reading the source: %w", err)
	}

	if err := c.checkDestination(ctx, page.Header); err != nil {
		return err
	}
	if err := c.advanceRevision(ctx, page.Header.Revision); err != nil {
		return err
	}
	defer c.renewInBackground(ctx)()

	if err := forEachSideBySide(leases.Leases, func(l *pb.LeaseStatus) error {
		return c.copyLease(ctx, l.ID)
	}); err != nil {
		return err
	}

	revision := page.Header.Revision
	for {
		if err := forEachSideBySide(page.Kvs, func(kv *mvccpb.KeyValue) error {
			return c.copyKey(ctx, kv)
		}); err != nil {
			return err
		}

		if !page.More {
			return errors.Join(c.summarizeCopy(ctx, revision), c.copyUsers(ctx))
		}

		next := append(page.Kvs[len(page.Kvs)-1].Key, 0)
		page, err = c.source.Range(ctx, &pb.RangeRequest{
			Key:      next,
			RangeEnd: noEnd,
			Limit:    copyPageKeys,
			Revision: revision,
		})
		if err != nil {
			return fmt.Errorf("reading the source after %d keys: %w", c.keys, err)
		}
	}
}

// revisionGap is room for what the source still writes, if only as its leases end.
const revisionGap = 1_000_000_000

// advanceRevision comes before the keys, so that none gets a revision that a client may remember for an older value.
func (c *copier) advanceRevision(ctx context.Context, source int64) error {
	err := c.destination.conn.Invoke(ctx, etcdapi.AdvanceRevisionMethod,
		&pb.CompactionRequest{Revision: source + revisionGap}, &pb.CompactionResponse{})
	c.hasAdvanced = err == nil
	if err != nil && status.Code(err) != codes.Unimplemented { // that is etcd
		return fmt.Errorf("raising the destination's revision: %w", err)
	}
	return nil
}

func forEachSideBySide[T any](items []T, do func(T) error) error {
	errs := make([]error, copyWriters)
	var writers sync.WaitGroup
	for w := range errs {
		writers.Go(func() {
			for i := w; i < len(items) && errs[w] == nil; i += len(errs) {
				errs[w] = do(items[i])
			}
		})
	}

	writers.Wait()
	return cmp.Or(errs...)
}

func (c *copier) copyLease(ctx context.Context, id int64) error {
	lease, err := c.source.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id})
	if err == nil && lease.TTL < 0 {
		return nil // it has just ended
	}
	if err == nil {
		_, err = c.destination.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: lease.GrantedTTL})
	}
	if err != nil && !errors.Is(err, rpctypes.ErrGRPCLeaseExist) {
		return fmt.Errorf("copying lease %x: %w", id, err)
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	c.leases = append(c.leases, id)
	return nil
}

// renewInBackground keeps the leases alive at the destination, where their holders do not renew them yet.
func (c *copier) renewInBackground(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var renewer sync.WaitGroup
	renewer.Go(func() {
		for tick := time.Tick(500 * time.Millisecond); ctx.Err() == nil; {
			select {
			case <-tick:
				_ = c.renewLeases(ctx) // if a lease has expired, its keys are missed at the end
			case <-ctx.Done():
			}
		}
	})

	return func() { cancel(); renewer.Wait() }
}

func (c *copier) renewLeases(ctx context.Context) error {
	c.mu.Lock()
	ids := c.leases
	c.mu.Unlock()

	var sender sync.WaitGroup
	defer sender.Wait()

	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	stream, err := c.destination.LeaseKeepAlive(c.destination.withToken(ctx))
	if err != nil {
		return err
	}

	sender.Go(func() {
		for _, id := range ids {
			_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: id}) // Recv has the error
		}
	})

	for i := 0; i < len(ids) && err == nil; i++ {
		_, err = stream.Recv()
	}

	return err
}

func (c *copier) copyKey(ctx context.Context, kv *mvccpb.KeyValue) error {
	_, err := c.destination.Put(ctx, &pb.PutRequest{Key: kv.Key, Value: kv.Value, Lease: kv.Lease})
	c.mu.Lock()
	defer c.mu.Unlock()

	switch code := status.Code(err); {
	case err == nil:
		c.keys++
	case code == codes.InvalidArgument, code == codes.NotFound, code == codes.ResourceExhausted &&
		!errors.Is(err, rpctypes.ErrGRPCNoSpace):
		c.leftOut++ // too large, or its lease has ended
		fmt.Fprintf(c.report, "left out %.100q: %s\n", kv.Key, status.Convert(err).Message())
	default:
		return fmt.Errorf("writing %.100q: %w", kv.Key, err)
	}

	return nil
}

func (c *copier) summarizeCopy(ctx context.Context, revision int64) error {
	renewErr := c.renewLeases(ctx)
	source, sourceErr := c.source.Range(ctx, &pb.RangeRequest{Key: firstKey})

	destination, destinationErr := c.destination.Range(ctx, countAllKeys)
	if err := errors.Join(renewErr, sourceErr, destinationErr); err != nil {
		return fmt.Errorf("checking the copy: %w", err)
	}

	fmt.Fprintf(c.report, "copied %d keys of revision %d, and %d leases, which have begun anew with their whole TTL\n",
		c.keys, revision, len(c.leases))

	clients := "clients that remember revisions must restart"
	if c.hasAdvanced {
		clients = "the revisions are above the source's, so watches are told to read again"
	}

	fmt.Fprintln(c.report, "not copied: history, the keys' revisions and versions;", clients)
	var differences []string
	if c.leftOut > 0 {
		differences = append(differences, fmt.Sprintf("%d keys were left out", c.leftOut))
	}

	if later := source.Header.Revision - revision; later > 0 {
		differences = append(differences, fmt.Sprintf("the source has written %d revisions meanwhile", later))
	}

	if destination.Count != int64(c.keys) {
		differences = append(differences, fmt.Sprintf("the destination has %d keys instead of %d",
			destination.Count, c.keys))
	}
	if differences != nil {
		return fmt.Errorf("%w: %s", errDiffers, strings.Join(differences, "; "))
	}

	return nil
}
