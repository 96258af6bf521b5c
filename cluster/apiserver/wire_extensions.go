package apiserver

func (w *wiring) wireExtensions() error { return nil }
