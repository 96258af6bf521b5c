package page

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/usage"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The limits of state.json. With them its size does not depend on the cluster's.
const (
	maxShownNodes    = 120
	maxShownTiles    = 2400 // of all nodes
	maxTilesPerNode  = 96
	maxShownPods     = 200
	maxShownSets     = 100
	maxShownServices = 100
	maxShownAddrs    = 2000 // of the endpoints of all services
	maxShownRoutes   = 100
	maxShownVolumes  = 100
	maxShownImages   = 100
	maxShownInView   = 64 // containers, labels, revisions, or the names of a group
	maxShownEvents   = 100
	maxShownPeers    = 24
	maxShownGroups   = 24
	maxShownDetails  = 8   // ports, taints, resources and the like of one thing
	maxShownBytes    = 400 // of a message or a key

	maxMeasuredPods  = 5000
	maxMeasuredNodes = maxShownPods

	maxFilterBytes  = 1024
	maxFilterWords  = 8
	maxFilters      = 32 // per state and user
	minStateRefresh = 500 * time.Millisecond
	maxCatchUp      = 2 * time.Second
	pausePerWork    = 9 // so that computing takes a tenth of the time at most
	pausePerQuery   = 2 // for each further query of a snapshot
)

// pageState is state.json. Its types name each field that is shown, so that no new field of a row gets there unnoticed.
type pageState struct {
	Time     time.Time         `json:"time"`
	Refresh  float64           `json:"refresh"` // seconds until the next state
	Cluster  string            `json:"cluster"`
	Node     string            `json:"node"`
	Network  state.NetworkMode `json:"network"`
	Leader   string            `json:"leader"`
	Ready    bool              `json:"ready"`             // as /readyz says
	Waiting  string            `json:"waiting,omitempty"` // why not
	CaughtUp bool              `json:"caughtUp"`          // otherwise the rest may be out of date
	// NoQuorum names the voters that this node lacks for a quorum. The page shows it in place of Waiting.
	NoQuorum string `json:"noQuorum,omitempty"`
	// Restricted means that the viewer's roles hide Leader, Waiting, NoQuorum and Store.
	Restricted bool `json:"restricted,omitempty"`

	Nodes    pageList[pageNode]    `json:"nodes,omitzero"`
	Sets     pageList[pageSet]     `json:"sets,omitzero"`
	Pods     pageList[pagePod]     `json:"pods"`
	Services pageList[pageService] `json:"services,omitzero"`
	Reach    pageReach             `json:"reach,omitzero"`
	Events   pageList[pageEvent]   `json:"events"` // the newest first
	Store    *pageStore            `json:"store,omitempty"`
	Routes   pageList[pageRoute]   `json:"routes,omitzero"`
	Volumes  pageList[pageVolume]  `json:"volumes,omitzero"`
	Images   pageList[pageImage]   `json:"images,omitzero"`
	Load     *pageLoad             `json:"load,omitempty"`
	Traffic  *usage.Traffic        `json:"traffic,omitempty"`
	Detail   *pageDetail           `json:"detail,omitempty"` // with it, the only lists are Pods and Events
}

// pageList is the part of a list that is shown.
type pageList[T any] struct {
	Total       int            `json:"total"`
	States      map[string]int `json:"states,omitempty"`   // of the total
	Troubled    map[string]int `json:"troubled,omitempty"` // the sets or nodes in trouble, by their states
	Filter      string         `json:"filter,omitempty"`
	Omitted     int            `json:"omitted"`               // they pass the filter, but are not among the items
	Unavailable string         `json:"unavailable,omitempty"` // why the list is unknown
	Forbidden   bool           `json:"forbidden,omitempty"`   // to this viewer
	Items       []T            `json:"items"`
}

func newPageList[T any](total int, items []T) pageList[T] {
	return pageList[T]{Total: total, Omitted: total - len(items), Items: append([]T{}, items...)}
}

func unavailableList[T any](why string) pageList[T] {
	return pageList[T]{Unavailable: clipText(why), Items: []T{}}
}

type pageStore struct {
	Leader   string             `json:"leader"`
	Term     uint64             `json:"term"`
	Revision raftstore.Revision `json:"revision"`
	Keys     int                `json:"keys"`
	Size     int64              `json:"size"`
	Quota    int64              `json:"quota,omitempty"`
	DiskFull bool               `json:"diskFull,omitempty"`
	Leases   int                `json:"leases"`
	Voters   int                `json:"voters"`
	Peers    pageList[pagePeer] `json:"peers"`

	HealthyVoters    int    `json:"healthyVoters"`
	FailureTolerance int    `json:"failureTolerance"`
	Advice           string `json:"advice,omitempty"`
}

type pagePeer struct {
	Name string `json:"name"`
	Addr string `json:"addr"`
	Role string `json:"role"` // leader, voter or learner
}

var errTooManyFilters = errors.New("too many different filters at once")

// stateCache lets all requests share the work for state.json.
type stateCache struct {
	turn    chan struct{} // a mutex that a request can stop waiting for; it is held while a state is computed
	expires time.Time
	latest  *snapshot
	encoded map[string]map[string][]byte // by user, so that nobody uses up the queries of another, and by query
	reach   reachCache
}

func (c *stateCache) encodeState(ctx context.Context, n *sources, q query) ([]byte, error) {
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	var began time.Time // of the work for a new snapshot
	if !time.Now().Before(c.expires) {
		v := n.View()
		n.catchUp(v)
		reach := c.reach.describeReach(n, v) // it has a pace of its own
		began = time.Now()
		c.latest = n.takeSnapshot(v)
		c.latest.reach = reach
		c.encoded = map[string]map[string][]byte{}
	}

	if c.encoded[q.user] == nil {
		c.encoded[q.user] = map[string][]byte{query{scope: q.scope}.key(): nil} // the overview always has a place
	}

	encoded, key := c.encoded[q.user], q.key()
	switch body, known := encoded[key]; {
	case body != nil:
		return body, nil
	case !known && len(encoded) > maxFilters:
		return nil, errTooManyFilters
	}

	asked := time.Now()
	described := c.latest.describeState(q)
	if began.IsZero() { // so that many different queries cannot take all of the time
		c.expires = c.expires.Add(pausePerQuery * time.Since(asked))
	} else { // the first census counts as a part of the snapshot, and is most of its work
		pause := max(minStateRefresh, pausePerWork*time.Since(began))
		c.latest.common.Refresh, described.Refresh = pause.Seconds(), pause.Seconds()
		c.expires = time.Now().Add(pause)
	}

	body, err := json.Marshal(described)
	if err != nil {
		return nil, fmt.Errorf("cluster: encoding the state: %w", err)
	}

	encoded[key] = append(body, '\n')
	return encoded[key], nil
}

// catchUp keeps a set from being shown as complete beside a service without endpoints: sets are read from the store,
// which the rest follows. A node that is too slow for that shows what it has.
func (n *sources) catchUp(v *view.View) {
	if v == nil || n.Store == nil {
		return
	}
	ctx, cancel := context.WithTimeout(n.ctx, maxCatchUp)
	defer cancel()
	if rev := n.Store.Revision(); v.WaitRevision(ctx, rev) == nil {
		_ = n.WaitEndpoints(ctx, rev)
	}
}

func (n *sources) explainMissingView() string {
	if n.Store == nil {
		return "This node has no store."
	}
	return "This node has not loaded the cluster's state."
}

// describeStore also returns all peers, shown or not.
func describeStore(store *raftstore.Store) (*pageStore, []pagePeer) {
	s := store.Stats()
	var peers []pagePeer
	for _, p := range store.Peers() {
		role := "voter"
		if p.Name == s.Leader {
			role = "leader"
		} else if p.Learner {
			role = "learner"
		}
		peers = append(peers, pagePeer{Name: p.Name, Addr: p.Host, Role: role})
	}

	slices.SortFunc(peers, func(a, b pagePeer) int { return compareNames(a.Name, b.Name) })
	shown := keepUrgent(peers, maxShownPeers, func(p pagePeer) bool { return p.Role != "learner" })
	quorum := store.Quorum()

	return &pageStore{
		Leader:   s.Leader,
		Term:     s.Term,
		Revision: s.Revision,
		Keys:     s.Keys,
		Size:     s.Size,
		Quota:    s.Quota,
		DiskFull: s.DiskFull,
		Leases:   s.Leases,
		Voters:   s.Voters,
		Peers:    newPageList(len(peers), shown),

		HealthyVoters:    quorum.HealthyVoters(),
		FailureTolerance: quorum.FailureTolerance(),
		Advice:           quorum.Advice(),
	}, peers
}

// keepUrgent returns at most limit items in their order. One that is not urgent is kept only if all urgent ones are.
func keepUrgent[T any](all []T, limit int, isUrgent func(T) bool) (kept []T) {
	spare := limit
	for _, item := range all {
		if isUrgent(item) {
			spare--
		}
	}

	for _, item := range all {
		if len(kept) == limit {
			break
		}
		if isUrgent(item) {
			kept = append(kept, item)
		} else if spare > 0 {
			kept, spare = append(kept, item), spare-1
		}
	}

	return kept
}

// compareNames puts n2 before n10.
func compareNames(a, b string) int {
	const digits = "0123456789"
	return cmp.Or(strings.Compare(strings.TrimRight(a, digits), strings.TrimRight(b, digits)), len(a)-len(b),
		strings.Compare(a, b))
}

func clipText(text string) string {
	if len(text) <= maxShownBytes {
		return text
	}
	return strings.ToValidUTF8(text[:maxShownBytes], "") + "…"
}

// clipDetails formats the first items of a list, and counts the rest.
func clipDetails[T any](all []T, format func(T) string) []string {
	return clipList(all, maxShownDetails, format)
}

// clipList formats the first items, and counts the rest.
func clipList[T any](all []T, limit int, format func(T) string) (texts []string) {
	for _, item := range all[:min(len(all), limit)] {
		texts = append(texts, clipText(format(item)))
	}
	if rest := len(all) - len(texts); rest > 0 {
		texts = append(texts, fmt.Sprintf("and %d more", rest))
	}
	return texts
}
