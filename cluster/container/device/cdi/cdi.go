// Package cdi reads the files of the Container Device Interface (CDI), in which vendors describe their devices.
//
//	files := cdi.Addon(cdi.Config{Inventory: &devices, Resources: map[string][]string{
//		"nvidia.com/gpu": {"nvidia.com/gpu=GPU-*"},
//	}})
//	node, err := cluster.Open(cluster.Config{…, Addons: []cluster.Addon{rt.Addon(), files}})
//
// The addon lets containers have the devices that device.Edits.CDI names, as device plugins need. It also offers the
// devices that Config.Resources selects. It offers no others, because files list one GPU under several names, and a
// device plugin may be in charge of them.
package cdi

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/device"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Config configures the addon. Only Inventory is required.
type Config struct {
	// Inventory is that of container.Config.Devices.
	Inventory *device.Inventory
	// Dirs have the files; a later directory wins. They need not exist. Default: /etc/cdi and /var/run/cdi.
	Dirs []string
	// Resources selects the devices of each resource to offer, by patterns of path.Match for their full names, such as
	// "example.com/gpu=*". A pattern with a wildcard leaves out the device "all". Of several names with the same edits,
	// only the first in alphabetical order counts. A device is unhealthy while a device file that it needs is missing.
	// The addon looks for changes every 2 s. Default: nothing is offered.
	Resources map[string][]string
}

const readInterval = 2 * time.Second

// Validate returns nil, or a *clusterparts.FieldError for each invalid field, joined.
func (c Config) Validate() error {
	errs := validation.FieldErrors{Object: "cdi.Config"}
	if c.Inventory == nil {
		errs.Add("Inventory", "is required")
	}

	for i, dir := range c.Dirs {
		if !path.IsAbs(dir) {
			errs.Addf(fmt.Sprintf("Dirs[%d]", i), "is %.80q; must be an absolute path", dir)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(c.Resources)) {
		at := fmt.Sprintf("Resources[%.80s]", name)
		if (device.Resource{Name: name}).Validate() != nil {
			errs.Add(at, "must have a name like example.com/gpu, with a domain outside kubernetes.io")
		}
		for _, pattern := range c.Resources[name] {
			if _, err := path.Match(pattern, ""); err != nil || !strings.Contains(pattern, "=") {
				errs.Addf(at, "has %.80q; must be a pattern like example.com/gpu=*", pattern)
			}
		}
	}

	return errs.Err()
}

// Addon returns the addon "cdi", for one node at a time. cluster.Open fails with the errors of [Config.Validate], and
// with device.ErrOffered if the Inventory has one of Resources already.
func Addon(cfg Config) cluster.Addon {
	return cluster.Addon{
		Name: "cdi",
		Open: func(node *cluster.Node) (cluster.Attachment, error) {
			f, err := openFollower(cfg, node.Config().Logger)
			if err != nil || len(cfg.Resources) == 0 {
				return cluster.Attachment{}, err
			}
			return cluster.Attachment{Run: f.follow, Close: f.close}, nil
		},
	}
}

// follower keeps the offers equal to the files.
type follower struct {
	cfg    Config
	faults *validation.Rejections
	offers map[string]*device.Offer
	last   map[string][]device.Device

	files files
	stamp string // of the directories before files was read
}

func openFollower(cfg Config, log *slog.Logger) (*follower, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if len(cfg.Dirs) == 0 {
		cfg.Dirs = []string{"/etc/cdi", "/var/run/cdi"}
	}

	f := &follower{
		cfg:    cfg,
		faults: validation.NewRejections(log, "some CDI devices are not offered"),
		offers: map[string]*device.Offer{},
		last:   map[string][]device.Device{},
	}

	for name := range cfg.Resources {
		offer, err := cfg.Inventory.Add(device.Resource{Name: name})
		if err != nil {
			return nil, errors.Join(err, f.close())
		}
		f.offers[name] = offer
	}

	cfg.Inventory.ExpandCDIWith(func(names []string) (device.Edits, error) {
		return readFiles(cfg.Dirs).expand(names)
	})
	if len(cfg.Resources) > 0 {
		f.update()
	}

	return f, nil
}

func (f *follower) follow(ctx context.Context) error {
	for retry.Sleep(ctx, readInterval) {
		f.update()
	}
	return nil
}

func (f *follower) update() {
	if stamp, isSettled := stampFiles(f.cfg.Dirs); stamp != f.stamp || !isSettled {
		f.files, f.stamp = readFiles(f.cfg.Dirs), ""
		if isSettled {
			f.stamp = stamp
		}
	}

	faults := []error{f.files.faults}

	var taken []string // a device belongs to the first resource that selects it
	for _, name := range slices.Sorted(maps.Keys(f.offers)) {
		devices, err := f.files.selectDevices(f.cfg.Resources[name], &taken)
		faults = append(faults, err)

		isSame := func(a, b device.Device) bool { return a.ID == b.ID && a.Unhealthy == b.Unhealthy }
		if !slices.EqualFunc(devices, f.last[name], isSame) {
			f.last[name] = devices
			faults = append(faults, f.offers[name].Update(devices))
		}
	}

	_ = f.faults.Record("CDI files", errors.Join(faults...)) // it logs them, and returns them again
}

func (f *follower) close() error {
	for _, offer := range f.offers {
		offer.Withdraw()
	}
	return nil
}
