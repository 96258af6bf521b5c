package nft

import (
	"context"
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

// The machine's saved rules bring an outdated copy of the table, which is never seen to be missing.
func TestOwnerRepairsReplacedTable(t *testing.T) {
	need.Programs(t, "nft")

	h := newHost(t)
	o := openOwner(t, h, OwnerConfig{Conntrack: true})
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	var known uint64
	var repairs int
	checkPresence := func() {
		t.Helper()
		var err error
		known, err = o.repairIfLost(t.Context(), o.Conn, known, func(ctx context.Context) error {
			repairs++
			_, err := o.Repair(ctx, samplePlan(2))
			return err
		})
		must(err)
	}

	mustSync(t, o.Conn, samplePlan(2))
	checkPresence()
	checkPresence()

	must(o.Conn.DeleteTable(t.Context()))
	h.Nft(`table inet other { chain in { type filter hook input priority 0; ct state new tcp dport 81 drop; }; }`)
	must(h.Do(func() error { return sendSYN(81) }))
	mustSync(t, o.Conn, samplePlan(1))

	expectAttempts := func(want int) {
		t.Helper()
		flows, err := o.Conntrack.Flows(t.Context(), conntrack.Filter{Proto: conntrack.TCP})
		if len(flows) != want || err != nil {
			t.Errorf("want %d flows, got %+v, %v", want, flows, err)
		}
	}
	expectAttempts(1)

	checkPresence()
	checkPresence()

	expectTable(t, o.Conn, samplePlan(2))
	if repairs != 1 {
		t.Errorf("%d repairs, want 1", repairs)
	}

	expectAttempts(0)
}

// sendSYN begins a connection to a port of the loopback address, and does not wait for the answer.
func sendSYN(port int) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	err = unix.Connect(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: port})
	if errors.Is(err, unix.EINPROGRESS) {
		return nil
	}

	return err
}
