package device

import (
	"errors"
	"fmt"
	"slices"
	"sync"
)

// ErrOffered is the error of [Inventory.Add] for a resource that the Inventory has already.
var ErrOffered = errors.New("device: the resource is offered already")

// Inventory holds the devices of one machine. Give it to one container.Runtime, which decides who gets them. The zero
// value is empty. An Inventory is safe for concurrent use, and must not be copied.
type Inventory struct {
	mu        sync.Mutex
	offers    map[string]*Offer
	changed   chan struct{} // closed at the next change; nil while nobody waits
	lookUpCDI func(names []string) (Edits, error)
}

// Offer is a resource in an [Inventory]. An Offer is safe for concurrent use.
type Offer struct {
	inventory *Inventory
	resource  Resource // guarded by the inventory's mu
}

// Add offers a resource until the Offer is withdrawn. Errors: *clusterparts.FieldError, ErrOffered.
func (inv *Inventory) Add(r Resource) (*Offer, error) {
	if err := r.Validate(); err != nil {
		return nil, err
	}

	inv.mu.Lock()
	defer inv.mu.Unlock()

	if inv.offers[r.Name] != nil {
		return nil, fmt.Errorf("%w: %s", ErrOffered, r.Name)
	}
	if inv.offers == nil {
		inv.offers = map[string]*Offer{}
	}

	offer := &Offer{inv, r.withDevices(r.Devices)}
	inv.offers[r.Name] = offer
	inv.announce()
	return offer, nil
}

// Update replaces all devices of the resource. Update has no effect after Withdraw. After an error, which is a
// *clusterparts.FieldError, the earlier devices stay.
func (o *Offer) Update(devices []Device) error {
	o.inventory.mu.Lock()
	defer o.inventory.mu.Unlock()

	updated := o.resource.withDevices(devices)
	if err := updated.Validate(); err != nil {
		return err
	}

	o.resource = updated
	o.inventory.announce()
	return nil
}

// Withdraw removes the resource from its Inventory. Pods keep their devices, but a container that requests the resource
// starts only once the resource is added again. Withdraw may be called any number of times.
func (o *Offer) Withdraw() {
	o.inventory.mu.Lock()
	defer o.inventory.mu.Unlock()

	if o.inventory.offers[o.resource.Name] == o {
		delete(o.inventory.offers, o.resource.Name)
		o.inventory.announce()
	}
}

// announce is called with mu.
func (inv *Inventory) announce() {
	if inv.changed != nil {
		close(inv.changed)
		inv.changed = nil
	}
}

// Resources returns the resources by name, and a channel that is closed when they change. Do not modify their Devices.
func (inv *Inventory) Resources() (map[string]Resource, <-chan struct{}) {
	inv.mu.Lock()
	defer inv.mu.Unlock()

	if inv.changed == nil {
		inv.changed = make(chan struct{})
	}

	all := make(map[string]Resource, len(inv.offers))
	for name, offer := range inv.offers {
		all[name] = offer.resource
	}

	return all, inv.changed
}

// ExpandCDIWith sets the function that returns the edits of CDI devices. Package cdi calls ExpandCDIWith.
// Other programs give the Inventory to that package.
func (inv *Inventory) ExpandCDIWith(lookUp func(names []string) (Edits, error)) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	inv.lookUpCDI = lookUp
}

// ExpandCDI returns e with the edits of its CDI devices in place of their names. ExpandCDI fails if a device is
// unknown, or if its edits are invalid.
func (inv *Inventory) ExpandCDI(e Edits) (Edits, error) {
	if len(e.CDI) == 0 {
		return e, nil
	}

	inv.mu.Lock()
	lookUp := inv.lookUpCDI
	inv.mu.Unlock()

	if lookUp == nil {
		return Edits{}, fmt.Errorf("%s is a CDI device, and this node reads no CDI files", e.CDI[0])
	}

	var names []string
	for _, name := range e.CDI {
		if !slices.Contains(names, name) { // its hooks would run twice
			names = append(names, name)
		}
	}

	found, err := lookUp(names)
	if err != nil {
		return Edits{}, err
	}

	e.CDI = nil
	return e.Join(found), found.Validate()
}
