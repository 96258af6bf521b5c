package proxy

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// SetZone replaces Config.Zone, for a node that gets its zone after it has started. SetZone returns when the change is
// in effect for new connections, and also works during Follow. After an error the old zone stays.
func (p *Proxy) SetZone(ctx context.Context, zone string) error {
	ctx, unlock, err := p.lockChanges(ctx)
	if err != nil {
		return err
	}
	defer unlock()

	old := p.cfg.Zone
	p.cfg.Zone = zone
	if len(p.zoned) == 0 {
		return nil
	}

	// The rejections of these services have been reported before.
	_, err = p.setServicesLocked(ctx, slices.Collect(maps.Values(p.zoned)), p.deferring)
	if err != nil {
		p.cfg.Zone = old
		return fmt.Errorf("proxy: changing the zone: %w", err)
	}

	return nil
}

func (p *Proxy) rememberIfZoned(s *clusterparts.Service) {
	for _, slice := range s.Slices {
		if slice == nil {
			continue
		}

		for i := range slice.Endpoints {
			if len(slice.Endpoints[i].ForZones) > 0 {
				p.zoned[s.Key()] = p.retainable(s)
				return
			}
		}
	}

	delete(p.zoned, s.Key())
}

// retainable copies a service, unless it is from a watch and therefore immutable.
func (p *Proxy) retainable(s *clusterparts.Service) clusterparts.Service {
	if p.following.Load() {
		return *s
	}
	return cloneWithSlices(*s)
}

// SetZone replaces DialerConfig.Zone for new connections.
func (d *Dialer) SetZone(zone string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.cfg.Zone = zone
}
