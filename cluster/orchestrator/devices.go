package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/device"
	"github.com/clusterparts/clusterparts/cluster/container/device/cdi"
	"github.com/clusterparts/clusterparts/cluster/container/device/plugin"
	"github.com/clusterparts/clusterparts/cluster/doctor"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// deviceSettings is the section "devices", which docs/workloads.md describes.
type deviceSettings struct {
	Files         map[string]deviceFiles `json:"files"`
	CDI           map[string][]string    `json:"cdi" fills:"cdi.Config.Resources"`
	CDIDirs       []string               `json:"cdiDirs" fills:"cdi.Config.Dirs"`
	Plugins       *bool                  `json:"plugins"`
	PluginTimeout duration               `json:"pluginTimeout" fills:"plugin.Config.Timeout"`
}

// deviceFiles is a resource of which each device is one file of the machine.
type deviceFiles struct {
	Paths  []string `json:"paths"`
	Shares int      `json:"shares"` // how many containers may have one file at once
}

const (
	maxDeviceShares    = 1000
	deviceLookInterval = 2 * time.Second
)

func (s *deviceSettings) check() error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(s.Files)) {
		_, isFromCDI := s.CDI[name]
		err := s.Files[name].check(name)
		if isFromCDI {
			err = errors.New("is in devices.cdi too")
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("devices.files[%.80s]: %w", name, err))
		}
	}

	unused := new(device.Inventory)
	return errors.Join(append(errs, s.cdiConfig(unused).Validate(), s.pluginConfig(unused, "/").Validate())...)
}

func (f deviceFiles) check(name string) error {
	if (device.Resource{Name: name}).Validate() != nil {
		return errors.New("must have a name like example.com/fuse, with a domain outside kubernetes.io")
	}
	if f.Shares < 0 || f.Shares > maxDeviceShares {
		return fmt.Errorf("shares is %d; must be from 1 to %d", f.Shares, maxDeviceShares)
	}

	f.Shares = 1
	once := device.Resource{Name: name, Devices: f.listDevices(func(string) bool { return true })}
	if len(f.Paths) == 0 || once.Validate() != nil {
		return fmt.Errorf("paths is %.80q; must list different absolute paths, such as /dev/fuse", f.Paths)
	}

	return nil
}

// listDevices takes turns among the files, so that pods share one only when all are in use.
func (f deviceFiles) listDevices(exists func(path string) bool) (devices []device.Device) {
	present := slices.DeleteFunc(slices.Clone(f.Paths), func(path string) bool { return !exists(path) })
	for share := range cmp.Or(f.Shares, 1) {
		for _, path := range present {
			edits := device.Edits{Nodes: []device.Node{{Path: path}}}
			devices = append(devices, device.Device{ID: fmt.Sprint(path, "#", share+1), Edits: edits})
		}
	}
	return devices
}

func isDeviceFile(path string) bool { return checkDeviceFile(path) == nil }

// checkDeviceFile returns an error that names the path.
func checkDeviceFile(path string) error {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("%s does not exist", path)
	case err != nil:
		return err
	case info.Mode()&fs.ModeDevice == 0:
		return fmt.Errorf("%s is no device file", path)
	}

	return nil
}

// listUnusableFiles says for each path that gives no device why it gives none.
func (s *deviceSettings) listUnusableFiles() (reasons []string) {
	for _, name := range slices.Sorted(maps.Keys(s.Files)) {
		for _, path := range s.Files[name].Paths {
			if err := checkDeviceFile(path); err != nil {
				reasons = append(reasons, fmt.Sprintf("devices.files[%s]: %v", name, err))
			}
		}
	}
	return reasons
}

// examineFiles only warns, since a device may be plugged in later.
func (s *deviceSettings) examineFiles() (findings []doctor.Finding) {
	for _, reason := range s.listUnusableFiles() {
		findings = append(findings, doctor.Finding{
			Check:    "devices",
			Severity: doctor.Warning,
			Text:     reason + ", so the node does not offer it.",
			Advice:   "Correct the path, plug the device in, or load its driver.",
		})
	}
	return findings
}

// warnOfUnusableFiles leaves out the reasons that its last call has returned.
func (s *deviceSettings) warnOfUnusableFiles(log *slog.Logger, known []string) []string {
	reasons := s.listUnusableFiles()
	for _, reason := range reasons {
		if !slices.Contains(known, reason) {
			log.Warn("a device is not offered", "reason", reason)
		}
	}
	return reasons
}

func (s *deviceSettings) cdiConfig(inventory *device.Inventory) cdi.Config {
	return cdi.Config{Inventory: inventory, Dirs: s.CDIDirs, Resources: s.CDI}
}

func (s *deviceSettings) pluginConfig(inventory *device.Inventory, kubeletDir string) plugin.Config {
	return plugin.Config{
		Inventory: inventory,
		Dir:       filepath.Join(kubeletDir, "device-plugins"),
		Timeout:   time.Duration(s.PluginTimeout),
	}
}

func (s *deviceSettings) addons(inventory *device.Inventory, kubeletDir string) []cluster.Addon {
	addons := []cluster.Addon{cdi.Addon(s.cdiConfig(inventory))}
	if kubeletDir != "" && (s.Plugins == nil || *s.Plugins) {
		addons = append(addons, plugin.Addon(s.pluginConfig(inventory, kubeletDir)))
	}
	if len(s.Files) == 0 {
		return addons
	}

	return append(addons, cluster.Addon{
		Name: "device_files",
		Open: func(node *cluster.Node) (cluster.Attachment, error) {
			return s.offerFiles(inventory, node.Config().Logger)
		},
	})
}

// offerFiles offers the files that the machine has, also those that are plugged in later.
func (s *deviceSettings) offerFiles(inventory *device.Inventory, log *slog.Logger) (cluster.Attachment, error) {
	offers := map[string]*device.Offer{}
	for name, files := range s.Files {
		offer, err := inventory.Add(device.Resource{Name: name, Devices: files.listDevices(isDeviceFile)})
		if err != nil {
			return cluster.Attachment{}, err
		}
		offers[name] = offer
	}

	hasSameID := func(a, b device.Device) bool { return a.ID == b.ID }
	follow := func(ctx context.Context) error {
		unusable := s.warnOfUnusableFiles(log, nil)
		for retry.Sleep(ctx, deviceLookInterval) {
			unusable = s.warnOfUnusableFiles(log, unusable)

			offered, _ := inventory.Resources()
			for name, offer := range offers {
				devices := s.Files[name].listDevices(isDeviceFile)
				if slices.EqualFunc(devices, offered[name].Devices, hasSameID) {
					continue
				}
				if err := offer.Update(devices); err != nil {
					return err
				}
			}
		}

		return nil
	}

	return cluster.Attachment{Run: follow}, nil
}
