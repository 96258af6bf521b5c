//go:build !linux

package nft

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/clusterparts/clusterparts/internal/conntrack"
)

// Conn requires Linux.
type Conn struct{}

var errNotLinux = fmt.Errorf("nft: nftables requires Linux: %w", errors.ErrUnsupported)

// Open returns an error for which errors.Is(err, errors.ErrUnsupported).
func Open(Config) (*Conn, error) { return nil, errNotLinux }

// Available returns an error for which errors.Is(err, errors.ErrUnsupported).
func Available(string) error { return errNotLinux }

// TryPlan returns an error for which errors.Is(err, errors.ErrUnsupported).
func TryPlan(string, *Plan) error { return errNotLinux }

func openForTrial(string) (*Conn, error) { return nil, errNotLinux }

func (*Conn) tryPlan(*Plan) error { return errNotLinux }

func kernelRelease() string { return "" }

func (*Conn) readHostFacts(context.Context, *os.File, *HostNeeds) *hostFacts {
	return &hostFacts{unread: errNotLinux}
}

func openFlowCount(*os.File) (*os.File, error) { return nil, errNotLinux }

func readFirstFlows(*os.File) ([]byte, error) { return nil, errNotLinux }

func readBridgeSysctls(*os.File) (BridgeSysctls, error) { return BridgeSysctls{}, errNotLinux }

func listOpenConnections(*os.File) ([]conntrack.Tuple, error) { return nil, errNotLinux }

// Close does nothing.
func (*Conn) Close() error { return nil }

// Apply requires Linux.
func (*Conn) Apply(context.Context, *Delta, func() *Plan) error { return errNotLinux }

// Sync requires Linux.
func (*Conn) Sync(context.Context, *Plan) (*Delta, error) { return nil, errNotLinux }

// Read requires Linux.
func (*Conn) Read(context.Context) (*Plan, error) { return nil, errNotLinux }

// ReadLayout requires Linux.
func (*Conn) ReadLayout(context.Context) (*Plan, error) { return nil, errNotLinux }

// ReadElements requires Linux.
func (*Conn) ReadElements(context.Context, *Set) ([]Element, error) { return nil, errNotLinux }

// OtherTableHasChain requires Linux.
func (*Conn) OtherTableHasChain(context.Context, string) (bool, error) { return false, errNotLinux }

// ConcurrentReader requires Linux.
func (c *Conn) ConcurrentReader() *Conn { return c }

// DeleteTable requires Linux.
func (*Conn) DeleteTable(context.Context) error { return errNotLinux }

// TableMissing requires Linux.
func (*Conn) TableMissing(context.Context) (bool, error) { return false, errNotLinux }

func (*Conn) readTableHandle() (uint64, error) { return 0, errNotLinux }

// Drifted requires Linux.
func (*Conn) Drifted(context.Context, func() (*Plan, error)) (bool, error) { return false, errNotLinux }

func (*Conn) syncToPlan(context.Context, *Plan, bool) (*Delta, error) { return nil, errNotLinux }
