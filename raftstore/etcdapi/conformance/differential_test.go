package conformance

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// pair is our server and etcd, which have been given the same requests.
type pair struct {
	*testing.T
	requests
	ours, etcd *grpc.ClientConn
	outcomes   map[string]int
}

func startPair(t *testing.T, seed uint64) *pair {
	dial := func(addr string) *grpc.ClientConn {
		// Fixed windows spare the pings by which gRPC would size them.
		conn := must(grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithStaticStreamWindowSize(1<<20)))
		t.Cleanup(func() { conn.Close() })
		return conn
	}

	return &pair{
		t,
		requests{rand.New(rand.NewPCG(seed, 0)), 1},
		dial(startOurs(t)),
		dial(startEtcd(t)),
		map[string]int{},
	}
}

// sendCall merges the messages of a stream.
func sendCall(ctx context.Context, conn *grpc.ClientConn, c call) (proto.Message, error) {
	merged := proto.Clone(c.response)
	if c.method != rangeStream && c.method != "Lease/LeaseKeepAlive" {
		return merged, conn.Invoke(ctx, "/etcdserverpb."+c.method, c.request, merged)
	}

	stream := must(conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/etcdserverpb."+c.method))
	stream.SendMsg(c.request)
	for {
		part := proto.Clone(c.response)
		if err := stream.RecvMsg(part); errors.Is(err, io.EOF) {
			return merged, nil
		} else if err != nil {
			return nil, err
		}
		proto.Merge(merged, part)
	}
}

// normalizeResponse removes what depends on the cluster, the clock, or the order of a map.
func normalizeResponse(response proto.Message) (revision int64) {
	switch r := response.(type) {
	case *pb.RangeStreamResponse:
		return normalizeResponse(r.RangeResponse)
	case *pb.LeaseTimeToLiveResponse:
		r.TTL = int64(cmp.Compare(r.TTL, 0))
		slices.SortFunc(r.Keys, bytes.Compare)
	case *pb.LeaseLeasesResponse:
		slices.SortFunc(r.Leases, func(a, b *pb.LeaseStatus) int { return cmp.Compare(a.ID, b.ID) })
	}

	header := response.(interface{ GetHeader() *pb.ResponseHeader }).GetHeader()
	header.ClusterId, header.MemberId, header.RaftTerm = 0, 0, 0
	return header.Revision
}

func (p *pair) compareCall(c call) {
	// Only a transaction that we refuse may have to be kept from etcd, so everything else is sent to both at once.
	var theirs proto.Message
	var theirErr error
	var sent sync.WaitGroup
	sendToEtcd := func() { theirs, theirErr = sendCall(p.Context(), p.etcd, c) }

	txn, _ := c.request.(*pb.TxnRequest)
	isListed := txn != nil && (hasOverlookedOverlap(txn.Success) || hasOverlookedOverlap(txn.Failure))
	if isListed && replacesKeys(txn) {
		p.outcomes["listed: puts after a deletion without an end"]++
		return
	} else if !isListed {
		sent.Go(sendToEtcd)
	}

	ours, ourErr := sendCall(p.Context(), p.ours, c)
	sent.Wait()
	if isListed && errors.Is(ourErr, rpctypes.ErrGRPCDuplicateKey) {
		p.outcomes["listed: an overlap that etcd may overlook"]++
		return
	} else if isListed {
		sendToEtcd()
	}

	if ourErr == nil && theirErr == nil {
		normalizeResponse(theirs)
		p.now = normalizeResponse(ours)
		if proto.Equal(ours, theirs) {
			p.outcomes[c.method]++
			return
		}
	} else if fmt.Sprint(ourErr) == fmt.Sprint(theirErr) {
		p.outcomes[ourErr.Error()]++
		return
	}

	p.Fatalf("%s %.9000v\nours: %.9000v, %v\netcd: %.9000v, %v", c.method, c.request, ours, ourErr, theirs, theirErr)
}

// replacesKeys reports whether a branch has a deletion without an end, and a put directly after it.
func replacesKeys(t *pb.TxnRequest) bool {
	for _, ops := range [][]*pb.RequestOp{t.Success, t.Failure} {
		for i := 1; i < len(ops); i++ {
			if string(ops[i-1].GetRequestDeleteRange().GetRangeEnd()) == "\x00" && ops[i].GetRequestPut() != nil {
				return true
			}
		}
	}
	return false
}

// collectWrites includes both branches of nested transactions.
func collectWrites(ops ...*pb.RequestOp) (puts []string, deletions []*pb.DeleteRangeRequest) {
	for _, op := range ops {
		if put := op.GetRequestPut(); put != nil {
			puts = append(puts, string(put.Key))
		} else if deletion := op.GetRequestDeleteRange(); deletion != nil {
			deletions = append(deletions, deletion)
		} else if t := op.GetRequestTxn(); t != nil {
			morePuts, moreDeletions := collectWrites(slices.Concat(t.Success, t.Failure)...)
			puts, deletions = append(puts, morePuts...), append(deletions, moreDeletions...)
		}
	}

	return puts, deletions
}

// hasOverlookedOverlap reports whether one operation puts a key that another deletes, by a range without an end or in a
// later nested transaction.
func hasOverlookedOverlap(ops []*pb.RequestOp) bool {
	for i, putter := range ops {
		t := putter.GetRequestTxn()
		if hasOverlookedOverlap(t.GetSuccess()) || hasOverlookedOverlap(t.GetFailure()) {
			return true
		}

		puts, _ := collectWrites(putter)
		for j, deleter := range ops {
			_, deletions := collectWrites(deleter)
			isLaterNested := t != nil && j > i && deleter.GetRequestTxn() != nil
			for _, d := range deletions {
				from, to := string(d.Key), cmp.Or(string(d.RangeEnd), string(d.Key)+"\x00")
				isHit := func(key string) bool { return key >= from && (to == "\x00" || isLaterNested && key < to) }
				if i != j && slices.ContainsFunc(puts, isHit) {
					return true
				}
			}
		}
	}

	return false
}

// requestsPerSeed makes 60,000 requests at the default scale, and 1,020,000 at scale 1.7.
const requestsPerSeed = 30_000

func TestRequestsAreAnsweredAsByEtcd(t *testing.T) {
	t.Parallel()
	for seed := range scale.Seeds(t, 20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			p := startPair(t, seed)
			for range scale.ForRace(requestsPerSeed, 2000) {
				p.compareCall(p.nextCall())
			}

			for _, outcome := range slices.Sorted(maps.Keys(p.outcomes)) {
				t.Log(p.outcomes[outcome], outcome)
			}

			if len(p.outcomes) < scale.ForRace(26, 20) {
				t.Errorf("only %d kinds of outcomes were met", len(p.outcomes))
			}
		})
	}
}

// etcd counts some bytes of its own into a request, so the sizes stay 100 bytes off the limit.
func TestLargeValuesAreAnsweredAsByEtcd(t *testing.T) {
	t.Parallel()
	p, key := startPair(t, 1), []byte("large")
	for _, size := range []int{1 << 20, 1536<<10 - 100, 1536<<10 + 100, 3 << 20} {
		put := &pb.PutRequest{Key: key, Value: bytes.Repeat([]byte{byte(size)}, size), PrevKv: true}
		txn := &pb.TxnRequest{
			Compare: []*pb.Compare{{Key: key}},
			Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}},
		}
		p.compareCall(call{"KV/Put", put, &pb.PutResponse{}})
		p.compareCall(call{"KV/Txn", txn, &pb.TxnResponse{}})
		p.compareCall(call{"KV/Range", &pb.RangeRequest{Key: key}, &pb.RangeResponse{}})
	}

	if p.outcomes["KV/Put"] != 2 || p.outcomes[rpctypes.ErrGRPCRequestTooLarge.Error()] != 2 {
		t.Error(p.outcomes)
	}
}

// watchLog is what a stream has said, by watch. How revisions are packed into responses depends on timing, so only a
// revision that is split shows.
type watchLog map[int64][]string

func (log watchLog) addResponse(r *pb.WatchResponse) {
	if r.Created || r.Canceled {
		log[r.WatchId] = append(log[r.WatchId], fmt.Sprint(r.Created, r.Canceled, r.CompactRevision, r.CancelReason))
	}

	for events := r.Events; len(events) > 0; {
		n := 1
		for n < len(events) && events[n].Kv.ModRevision == events[0].Kv.ModRevision {
			n++
		}
		log[r.WatchId], events = append(log[r.WatchId], fmt.Sprint(events[:n])), events[n:]
	}
}

// watchSession is a stream of one side.
type watchSession struct {
	stream    pb.Watch_WatchClient
	responses chan *pb.WatchResponse
	log       watchLog
	compacted map[int64]bool
}

// handleResponse cancels a compacted watch, as clientv3 does. etcd counts it as behind until then, and confirms that it
// has ended a second time.
func (s *watchSession) handleResponse(r *pb.WatchResponse) {
	if !s.compacted[r.WatchId] {
		s.log.addResponse(r)
	}
	if r.CompactRevision > 0 {
		s.compacted[r.WatchId] = true
		s.stream.Send(&pb.WatchRequest{
			RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: r.WatchId}},
		})
	}
}

func openWatchSession(ctx context.Context, conn *grpc.ClientConn) *watchSession {
	s := &watchSession{
		must(pb.NewWatchClient(conn).Watch(ctx)),
		make(chan *pb.WatchResponse, 10_000),
		watchLog{},
		map[int64]bool{},
	}

	go func() {
		defer close(s.responses)
		for r, err := s.stream.Recv(); err == nil; r, err = s.stream.Recv() {
			s.responses <- r
		}
	}()

	return s
}

// awaitProgress reads all events up to a revision. A request for progress need not be answered, so it is repeated.
func (s *watchSession) awaitProgress(revision int64) {
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()

	for {
		select {
		case r := <-s.responses:
			if r.WatchId == -1 && !r.Created && r.Header.Revision == revision {
				return
			}
			s.handleResponse(r)
		case <-tick.C:
			s.stream.Send(&pb.WatchRequest{
				RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}},
			})
		}
	}
}

func (s *watchSession) createWatch(request *pb.WatchCreateRequest) {
	s.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: request}})
	for r := range s.responses {
		s.handleResponse(r)
		if r.Created {
			return
		}
	}
}

func TestWatchesSeeWhatEtcdsSee(t *testing.T) {
	t.Parallel()
	for seed := range scale.Seeds(t, 10) {
		p := startPair(t, seed)
		for range 12 {
			p.compareWatches()
		}
	}
}

func (p *pair) compareWatches() {
	ctx, cancel := context.WithCancel(p.Context())
	defer cancel()

	ours, theirs := openWatchSession(ctx, p.ours), openWatchSession(ctx, p.etcd)
	created := []*pb.WatchCreateRequest{{Key: []byte{0}, RangeEnd: []byte{0}, PrevKv: true}}
	for i := range 12 {
		r := p.watchRequest()
		created = append(created, r)
		if r.StartRevision > 0 {
			r.WatchId = int64(100 + i) // a compacted watch gives its ID back here, and in etcd only when it is canceled
		}
	}

	for _, request := range created {
		ours.createWatch(request)
		theirs.createWatch(request)
	}

	for until := p.now + 40; p.now < until; {
		if c := p.nextCall(); c.method != "KV/Compact" { // whether it overtakes a watch would depend on timing
			p.compareCall(c)
		}
	}

	ours.awaitProgress(p.now)
	theirs.awaitProgress(p.now)
	for id := range maps.Keys(theirs.log) {
		if !slices.Equal(ours.log[id], theirs.log[id]) || len(ours.log) != len(theirs.log) {
			p.Fatalf("watch %d of %v\nours: %s\netcd: %s",
				id, created, strings.Join(ours.log[id], "\n"), strings.Join(theirs.log[id], "\n"))
		}
	}

	p.compareCall(call{
		"KV/Compact",
		&pb.CompactionRequest{Revision: p.now - 20, Physical: true},
		&pb.CompactionResponse{},
	})
}

func TestJSONGatewayAnswersAsEtcds(t *testing.T) {
	t.Parallel()
	ours, etcd := startOurs(t), startEtcd(t)

	ofTheNode := regexp.MustCompile(`"(cluster_id|member_id|raft_term)":"\d+",?|\s`)
	post := func(addr, path, body string) string {
		response := must(http.Post("http://"+addr+"/v3/"+path, "application/json", strings.NewReader(body)))
		defer response.Body.Close()
		decoder, answer := json.NewDecoder(response.Body), response.Status
		for range 1 + strings.Count(path, "watch") {
			var message json.RawMessage
			decoder.Decode(&message)
			answer += ofTheNode.ReplaceAllString(string(message), "")
		}
		return answer
	}

	for _, c := range [][2]string{
		{"lease/grant", `{"TTL": 600, "ID": "7"}`},
		{"lease/grant", `{"TTL": 600, "ID": 7}`},
		{"kv/put", `{"key": "YQ==", "value": "MQ==", "lease": "7"}`},
		{"kv/put", `{"key": "YQ==", "value": "Mg==", "prevKv": true, "new": 1}`},
		{"kv/put", ``},
		{"kv/put", `{"key": "Yg==", "lease": 8}`},
		{"kv/range", `{"key": "AA==", "range_end": "AA==", "sort_order": "DESCEND"}`},
		{"kv/range", `{"key": "YQ==", "revision": 9}`},
		{"kv/txn", `{"compare": [{"key": "YQ==", "target": "VERSION", "result": "GREATER", "version": 1}], "success": [{"request_put": {"key": "Yw=="}}]}`},
		{"watch", `{"create_request": {"key": "Yw==", "start_revision": 1}}`},
		{"lease/keepalive", `{"ID": 7}`},
		{"lease/leases", `{}`},
		{"kv/lease/timetolive", `{"ID": 8}`},
		{"lease/revoke", `{"ID": 7}`},
		{"kv/deleterange", `{"key": "YQ==", "prev_kv": true}`},
		{"kv/compaction", `{"revision": 3}`},
		{"lease/grant", `{"TTL": 600, "ID": 26}`},
		{"lock/lock", `{"name": "bA==", "lease": 26}`},
		{"lock/lock", `{"name": "bA==", "lease": 26}`},
		{"lock/unlock", `{"key": "bC8xYQ=="}`},
		{"election/leader", `{"name": "ZQ=="}`},
		{"election/resign", `{}`},
		{"election/campaign", `{"name": "ZQ==", "lease": 26, "value": "MQ=="}`},
		{"election/observe", `{"name": "ZQ=="}`},
		{"election/proclaim", `{"leader": {"key": "ZS8xYQ==", "rev": 8, "lease": 26}, "value": "Mg=="}`},
		{"election/proclaim", `{"leader": {"key": "ZS8xYQ==", "rev": 7, "lease": 26}}`},
		{"election/leader", `{"name": "ZQ=="}`},
		{"election/resign", `{"leader": {"key": "ZS8xYQ==", "rev": 8, "lease": 26}}`},
		{"kv/range", `{"key": "AA==", "range_end": "AA=="}`},
	} {
		if got, want := post(ours, c[0], c[1]), post(etcd, c[0], c[1]); got != want {
			t.Errorf("%s %s\nours: %s\netcd: %s", c[0], c[1], got, want)
		}
	}

	for _, body := range []string{`{"key": 1}`, `{`, `{"key": "` + strings.Repeat("a", 5<<20) + `"}`} {
		if got := post(ours, "kv/put", body); !strings.HasPrefix(got, `400 Bad Request{"code":3`) {
			t.Errorf("%.20s: %s", body, got)
		}
	}
}
