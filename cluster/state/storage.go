package state

// StorageTables say where claims get their storage.
type StorageTables struct{}

func (t *Tables) openStorageKinds(tableFactory) []Kind { return nil }
