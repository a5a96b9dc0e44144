package helm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// Runs every pod of the cluster as a process, reports its status, and knows the DNS names of pods and Services.
type kubelet struct {
	api   *kubernetes
	mutex sync.Mutex
	// By UID, including those that have ended.
	pods  map[string]*runningPod
	names map[string][]net.IP
}

type runningPod struct {
	pod
	network string
	address net.IP
	log     string
	ready   atomic.Bool
	starts  atomic.Int32
	// Receives the signal that ends the pod, once.
	end     chan syscall.Signal
	isEnded bool
}

func (n *kubelet) start(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	var tasks sync.WaitGroup
	t.Cleanup(func() {
		cancel()
		tasks.Wait()
	})
	tasks.Go(func() {
		for pause := time.Tick(pace); ctx.Err() == nil; <-pause {
			if err := n.sync(&tasks); err != nil {
				t.Log("kubelet:", err)
			}
		}
		n.mutex.Lock()
		defer n.mutex.Unlock()
		for _, running := range n.pods {
			running.stop(syscall.SIGKILL)
		}
	})
}

func (p *runningPod) stop(signal syscall.Signal) {
	if !p.isEnded {
		p.isEnded = true
		p.end <- signal
	}
}

// Starts new pods, stops deleted ones, and updates the DNS names.
func (n *kubelet) sync(tasks *sync.WaitGroup) error {
	var pods struct{ Items []pod }
	var services struct {
		Items []struct {
			Metadata metadata
			Spec     struct {
				ClusterIP                string
				Selector                 map[string]string
				PublishNotReadyAddresses bool
			}
		}
	}
	err := errors.Join(n.api.request("GET", "/api/v1/pods", nil, &pods), n.api.request("GET", "/api/v1/services", nil, &services))
	if err != nil {
		return err
	}
	n.mutex.Lock()
	defer n.mutex.Unlock()
	exists := map[string]bool{}
	for _, p := range pods.Items {
		exists[p.Metadata.UID] = true
		if n.pods[p.Metadata.UID] == nil {
			network, address, err := addPodNetwork(len(n.pods), p.Metadata.Namespace == ipv6Namespace)
			if err != nil {
				return err
			}
			log := filepath.Join(n.api.directory, fmt.Sprintf("%s.%s.%s.log", p.Metadata.Namespace, p.Metadata.Name, network))
			running := &runningPod{pod: p, network: network, address: address, log: log, end: make(chan syscall.Signal, 1)}
			n.pods[p.Metadata.UID] = running
			tasks.Go(func() { n.run(running) })
		}
		if p.Metadata.DeletionTimestamp != "" {
			n.pods[p.Metadata.UID].stop(syscall.SIGTERM)
		}
	}
	n.names = map[string][]net.IP{}
	for uid, running := range n.pods {
		if !exists[uid] {
			running.stop(syscall.SIGKILL)
			continue
		}
		for _, service := range services.Items {
			selects := service.Metadata.Namespace == running.Metadata.Namespace
			for label, value := range service.Spec.Selector {
				selects = selects && running.Metadata.Labels[label] == value
			}
			if !selects || !service.Spec.PublishNotReadyAddresses && (running.isEnded || !running.ready.Load()) {
				continue
			}
			// There is no kube-proxy, so every Service resolves to its pods.
			name := service.Metadata.Name + "." + service.Metadata.Namespace + ".svc.cluster.local"
			n.names[name] = append(n.names[name], running.address)
			if service.Spec.ClusterIP == "None" && running.Spec.Subdomain == service.Metadata.Name {
				n.names[running.Spec.Hostname+"."+name] = []net.IP{running.address}
			}
		}
	}
	return nil
}

func (n *kubelet) lookUp(name string) []net.IP {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	return n.names[name]
}

// The pod of this name that is not being deleted, or nil.
func (n *kubelet) pod(namespace, name string) *runningPod {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for _, running := range n.pods {
		if !running.isEnded && running.Metadata.Namespace == namespace && running.Metadata.Name == name {
			return running
		}
	}
	return nil
}

// Runs a pod until it is deleted. Errors go to its log.
func (n *kubelet) run(p *runningPod) {
	log, err := os.Create(p.log)
	if err != nil {
		panic(err)
	}
	defer log.Close()
	path := core(p.Metadata.Namespace, "pods", p.Metadata.Name)
	send := func(method, subresource string, body object) {
		if err := n.api.request(method, path+subresource, body, nil); err != nil {
			fmt.Fprintln(log, "kubelet:", err)
		}
	}
	report := func(phase string, ready bool) {
		p.ready.Store(ready)
		condition := object{"type": "Ready", "status": map[bool]string{true: "True", false: "False"}[ready]}
		condition["lastTransitionTime"] = time.Now().Format(time.RFC3339)
		status := object{"phase": phase, "conditions": []object{condition}}
		send("PATCH", "/status", object{"metadata": object{"uid": p.Metadata.UID}, "status": status})
	}
	// Only a pod that is on a node is deleted gracefully.
	send("POST", "/binding", object{"metadata": object{"name": p.Metadata.Name}, "target": object{"name": "node"}})
	defer send("DELETE", "", object{"gracePeriodSeconds": 0, "preconditions": object{"uid": p.Metadata.UID}})
	defer func() { _ = ip("link delete "+p.network, "netns delete "+p.network) }()
	for {
		c, err := n.api.container(p.pod, p.network)
		if err == nil {
			err = os.WriteFile(filepath.Join(n.api.directory, p.Metadata.Namespace+"."+p.Metadata.Name+".exec"), c.execScript(), 0o600)
		}
		if err == nil {
			var isDeleted bool
			if isDeleted, err = p.runContainer(c, log, report); isDeleted {
				report("Failed", false)
				return
			}
			if p.Spec.RestartPolicy == "Never" {
				report(map[bool]string{true: "Succeeded", false: "Failed"}[err == nil], false)
				<-p.end
				return
			}
			report("Running", false)
		}
		fmt.Fprintln(log, "kubelet:", err)
		select {
		case <-p.end:
			report("Failed", false)
			return
		case <-time.After(time.Second):
		}
	}
}

// Runs the container until it exits, or until the pod is deleted.
func (p *runningPod) runContainer(c container, log *os.File, report func(string, bool)) (isDeleted bool, err error) {
	command := c.command()
	command.Stdout, command.Stderr = log, log
	if err := command.Start(); err != nil {
		return false, err
	}
	p.starts.Add(1)
	report("Running", p.Spec.Containers[0].ReadinessProbe == nil)
	exited := make(chan error, 1)
	go func() { exited <- command.Wait() }()
	for pause := time.Tick(pace); ; {
		select {
		case err := <-exited:
			return false, err
		case signal := <-p.end:
			_ = command.Process.Signal(signal)
			defer time.AfterFunc(30*time.Second, func() { _ = command.Process.Kill() }).Stop()
			return true, <-exited
		case <-pause:
			if probe := p.Spec.Containers[0].ReadinessProbe; probe != nil {
				if status, _ := p.get(probe.HTTPGet.Path); (status == http.StatusOK) != p.ready.Load() {
					report("Running", status == http.StatusOK)
				}
			}
		}
	}
}

var prober = http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}

// Requests a path of the monitoring port. The status is 0 if there is no response.
func (p *runningPod) get(path string) (int, string) {
	response, err := prober.Get("http://" + net.JoinHostPort(p.address.String(), "9181") + path)
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return response.StatusCode, string(body)
}
