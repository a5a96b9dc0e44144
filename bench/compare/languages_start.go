package main

import (
	"io/fs"
	"path/filepath"
	"sync"
	"time"

	"d-engine/bench/compare/internal/matrix"
	"d-engine/bench/compare/internal/process"
)

// Returns the rows about an application that connects, reads one key, and waits.
func (l *languages) startRows() []matrix.Row {
	// etcd's client is the same program on both servers.
	all, own := l.librariesExcept(), l.librariesExcept(etcdAPI)
	firstResponse := func(secure bool) func(*matrix.Library) (matrix.Result, error) {
		return func(library *matrix.Library) (matrix.Result, error) {
			result, _, err := l.startOnce(library, secure)
			return result, err
		}
	}
	peakMemory := func(library *matrix.Library) (matrix.Result, error) {
		result, usage, err := l.startOnce(library, false)
		return matrix.Result{Value: float64(usage.Peak), Took: result.Took}, err
	}
	observe := sync.OnceValue(func() map[*matrix.Library]idleUsage { return l.observeIdle(own) })
	idleCPU := func(library *matrix.Library) (matrix.Result, error) {
		return matrix.Result{Value: observe()[library].cpu.Seconds() / l.idle.Seconds()}, observe()[library].err
	}
	idleThreads := func(library *matrix.Library) (matrix.Result, error) {
		return matrix.Result{Value: float64(observe()[library].threads)}, observe()[library].err
	}
	return []matrix.Row{
		{Name: "start: first response", Unit: matrix.Seconds, Interfaces: all, RoundsFactor: 2, Measure: firstResponse(false)},
		{Name: "start: first response, TLS and password", Unit: matrix.Seconds, Interfaces: all, Measure: firstResponse(true)},
		{Name: "start: peak memory", Unit: matrix.Bytes, Interfaces: own, Measure: peakMemory},
		{Name: "size of the library or binary", Unit: matrix.Bytes, Interfaces: l.librariesExcept(etcdAPI, asyncio), Measure: installedSize},
		{Name: "idle: CPU time per second", Unit: matrix.Seconds, Interfaces: own, Measure: idleCPU},
		{Name: "idle: threads", Unit: matrix.Count, Interfaces: own, Measure: idleThreads},
	}
}

// Returns the store and the arguments for a library's start program.
func (l *languages) startArguments(library *matrix.Library, secure bool) (*store, []string, error) {
	if library.Start == nil || secure && library.System == zooKeeper {
		return nil, nil, matrix.ErrUnsupported
	}
	s := l.store(storeName{library.System, secure})
	if secure {
		return s, []string{s.address, warmUpKey, s.target.CAFile, s.target.User, s.target.Password}, nil
	}
	return s, []string{s.address, warmUpKey}, nil
}

func (l *languages) startOnce(library *matrix.Library, secure bool) (matrix.Result, process.Usage, error) {
	s, arguments, err := l.startArguments(library, secure)
	if err != nil {
		return matrix.Result{}, process.Usage{}, err
	}
	serversBefore, began := s.cluster.CPUTime(), time.Now()
	application, err := library.StartApplication(arguments)
	took := time.Since(began)
	if err != nil {
		return matrix.Result{}, process.Usage{}, err
	}
	defer application.Stop()
	usage, servers := application.Usage(), s.cluster.CPUTime()-serversBefore
	return matrix.Result{Value: took.Seconds(), ClientCPU: usage.CPU.Seconds(), ServerCPU: servers.Seconds(), Took: took}, usage, nil
}

type idleUsage struct {
	cpu     time.Duration
	threads int64
	err     error
}

// Observes an idle application of each library, all at the same time.
func (l *languages) observeIdle(interfaces []matrix.Interface) map[*matrix.Library]idleUsage {
	observed, applications := map[*matrix.Library]idleUsage{}, map[*matrix.Library]*matrix.Program{}
	for _, library := range matrix.Libraries(interfaces) {
		_, arguments, err := l.startArguments(library, false)
		var application *matrix.Program
		if err == nil {
			application, err = library.StartApplication(arguments)
		}
		if observed[library] = (idleUsage{err: err}); err == nil {
			defer application.Stop()
			applications[library] = application
		}
	}
	// A JIT compiler goes on for a while after the start.
	time.Sleep(l.idle / 2)
	before := map[*matrix.Library]time.Duration{}
	for library, application := range applications {
		before[library] = application.Usage().CPU
	}
	time.Sleep(l.idle)
	for library, application := range applications {
		usage := application.Usage()
		observed[library] = idleUsage{usage.CPU - before[library], usage.Threads, application.Err()}
	}
	return observed
}

func installedSize(library *matrix.Library) (result matrix.Result, _ error) {
	if library.Files == nil {
		return result, matrix.ErrUnsupported
	}
	for _, root := range library.Files {
		err := filepath.Walk(root, func(_ string, file fs.FileInfo, err error) error {
			if err == nil && file.Mode().IsRegular() && filepath.Ext(file.Name()) != ".pyc" {
				result.Value += float64(file.Size())
			}
			return err
		})
		if err != nil {
			return result, err
		}
	}
	return result, nil
}
