// Package plumbing is how package cdi reaches what package device does not mean for users.
package plumbing

import (
	"github.com/clusterparts/clusterparts/cluster/container/device"
)

// ExpandCDIWith is [device.Inventory.ExpandCDIWith].
func ExpandCDIWith(inv *device.Inventory, lookUp func(names []string) (device.Edits, error)) {
	inv.ExpandCDIWith(lookUp) //nolint:staticcheck // deprecated for users
}
