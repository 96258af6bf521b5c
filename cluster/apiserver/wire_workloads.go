package apiserver

func (w *wiring) wireWorkloads() error { return nil }
