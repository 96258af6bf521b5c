package etcdapi_test

import (
	"testing"
	_ "unsafe" // for go:linkname

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// maxEntryVersionOf is how the store's own tests make a node an older one. It has no place in the API.
//
//go:linkname maxEntryVersionOf github.com/clusterparts/clusterparts/raftstore.maxEntryVersionOf
var maxEntryVersionOf func(node string) uint16

//go:linkname minLeaderEntryVersion github.com/clusterparts/clusterparts/raftstore.minLeaderEntryVersion
var minLeaderEntryVersion uint16

func TestAuthenticationWaitsForTheLastOldNode(t *testing.T) {
	const versionWithoutUsers = 2
	newest, minimum := maxEntryVersionOf, minLeaderEntryVersion
	defer func() { maxEntryVersionOf, minLeaderEntryVersion = newest, minimum }()

	minLeaderEntryVersion = 0
	maxEntryVersionOf = func(node string) uint16 {
		if node == "n2" {
			return versionWithoutUsers
		}
		return newest(node)
	}

	inLab(t, 3, func(l *lab) {
		c := l.connectTo("n0")
		l.addUsers(c)
		enable := func() error { return errorOf(c.AuthEnable(l.ctx, &pb.AuthEnableRequest{})) }

		err := enable()
		if status.Code(err) != codes.FailedPrecondition || must(c.AuthStatus(l.ctx, &pb.AuthStatusRequest{})).Enabled {
			l.Errorf("beside an old node: %v", err)
		}

		l.Stop("n2")
		maxEntryVersionOf = newest
		l.Restart("n2")
		l.Until("authentication is enabled", func() bool { return enable() == nil })
	})
}
