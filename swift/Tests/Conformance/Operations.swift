import DEngine
import Foundation

extension Driver {
    /// Makes a call for keys, leases or the cluster.
    func call(_ line: Line, _ client: Client) async throws -> [String: Any] {
        let (with, timeout) = (line.with, line.timeout)
        let (key, value) = (with.key?.data ?? Data(), with.value?.data ?? Data())
        let (lease, previous) = (with.lease ?? 0, with.returnPrevious ?? false)
        switch line.do {
        case "put":
            return answer(
                try await client.put(
                    key, value, lease: with.leaseOrNone, ttl: with.ttl, returnPrevious: previous, timeout: timeout))
        case "get":
            let found = try await client.get(key, with.read, timeout: timeout)
            return ["revision": found.header.revision, "kv": answer(found.keyValue)]
        case "get_many":
            let found = try await client.get(with.keys ?? [], with.read, timeout: timeout)
            return ["revision": found.header.revision, "kvs": found.keyValues.map(answer)]
        case "get_values":
            let found = try await client.get(with.keys ?? [], with.read, timeout: timeout)
            return ["values": found.values.map { $0.map { text($0) as Any } ?? NSNull() }]
        case "range":
            let found = client.range(
                with.range, with.read, limit: with.limit ?? 0, descending: with.descending ?? false,
                keysOnly: with.keysOnly ?? false, timeout: timeout)
            return ["kvs": try await found.all().map(answer)]
        case "range_page":
            let page = try await client.rangePage(
                with.range, with.read, cursor: with.cursor, limit: with.limit ?? 0, timeout: timeout)
            return ["kvs": page.keyValues.map(answer), "cursor": page.cursor ?? ""]
        case "history":
            let history = client.history(
                with.key.map(KeyRange.key) ?? with.range, with.read, afterRevision: with.afterRevision ?? 0,
                limit: with.limit ?? 0, timeout: timeout)
            return ["changes": try await history.all().map(change), "begin": answer(try await history.begin())]
        case "history_page":
            let page = try await client.historyPage(
                with.key.map(KeyRange.key) ?? with.range, cursor: with.cursor, afterRevision: with.afterRevision ?? 0,
                limit: with.limit ?? 0, timeout: timeout)
            return ["changes": page.changes.map(change), "begin": answer(page.begin), "cursor": page.cursor ?? ""]
        case "count":
            return ["count": try await client.count(with.range, with.read, timeout: timeout)]
        case "delete":
            return answer(try await client.delete(key, returnPrevious: previous, timeout: timeout))
        case "delete_range":
            return answer(try await client.delete(with.range, returnPrevious: previous, timeout: timeout))
        case "compare_and_swap":
            return answer(
                try await client.compareAndSwap(
                    key, expected: with.expected, value, lease: with.leaseOrNone, ttl: with.ttl, timeout: timeout))
        case "put_if":
            return answer(
                try await client.put(
                    key, value, if: with.condition, lease: with.leaseOrNone, ttl: with.ttl, timeout: timeout))
        case "delete_if":
            return answer(try await client.delete(key, if: with.condition, timeout: timeout))
        case "update_key":
            return try await update(line, client)
        case "readiness":
            let readiness = await client.readiness(timeout: timeout)
            return ["ready": readiness.isReady, "reason": readiness.reason]
        case "lock_status":
            let status = try await client.lockStatus(with.name?.data ?? Data(), timeout: timeout)
            return ["holders": status.holders.map(claimant), "waiters": status.waiters.map(claimant)]
        case "jobs":
            return ["jobs": try await client.jobs(prefix: text(with.name?.data ?? Data()), timeout: timeout).map(job)]
        case "increment":
            let sum = try await client.increment(
                key, by: with.delta ?? 0, min: with.min, max: with.max, ttl: with.ttl, timeout: timeout)
            return ["revision": sum.header.revision, "value": sum.value]
        case "txn":
            return try answer(
                await client.txn(
                    when: with.conditions, then: Arguments.operations(with.then),
                    otherwise: Arguments.operations(with.otherwise), timeout: timeout))
        case "lease_grant":
            return answer(try await client.grantLease(with.ttl ?? .zero, id: with.leaseOrNone, timeout: timeout))
        case "lease_renew":
            return answer(try await client.renewLease(lease, timeout: timeout))
        case "lease_revoke":
            let found = try await client.revokeLease(lease, timeout: timeout)
            return ["revision": found.header.revision, "deleted": found.deleted]
        case "lease_time_to_live":
            let found = try await client.leaseTimeToLive(lease, with.read, keys: true, timeout: timeout)
            return [
                "lease": found.id, "ttl_ms": milliseconds(found.ttl), "remaining_ms": milliseconds(found.remaining),
                "key_count": found.keyCount, "keys": found.keys.map(text),
            ]
        default:
            return try await use(line, client)
        }
    }

    /// Makes a call for resources behind handles.
    private func use(_ line: Line, _ client: Client) async throws -> [String: Any] {
        let (with, timeout) = (line.with, line.timeout)
        let (name, value) = (with.name?.data ?? Data(), with.value?.data ?? Data())
        switch line.do {
        case "watch":
            let watch = try await client.watch(
                with.range, from: with.fromRevision, previous: with.previous ?? false, only: with.only, timeout: timeout
            )
            return ["handle": keep(watch), "revision": watch.revision]
        case "keep_lease" where with.block == true:
            let (lease, block): (KeptLease, Block) = try await Block.enter { body in
                try await client.withLease(with.ttl ?? .zero, timeout: timeout, body)
            }
            return ["handle": keep(block), "lease": lease.id, "ttl_ms": milliseconds(lease.ttl)]
        case "lock" where with.block == true:
            let (lock, block): (Lock, Block) = try await Block.enter { body in
                let (permits, label) = (with.permits ?? 1, with.label ?? "")
                if with.now == true {
                    try await client.withLockNow(
                        name, permits: permits, label: label, ttl: with.ttl, timeout: timeout, body)
                } else {
                    try await client.withLock(
                        name, permits: permits, label: label, ttl: with.ttl, timeout: timeout, body)
                }
            }
            return held(keep(block), lock.token, lock.lease)
        case "campaign" where with.block == true:
            let (leads, block): (Leadership, Block) = try await Block.enter { body in
                try await client.election(name).withLeadership(value, ttl: with.ttl, timeout: timeout, body)
            }
            return held(keep(block), leads.token, leads.lease)
        case "keep_lease":
            let lease = try await client.keepLease(with.ttl ?? .zero, timeout: timeout)
            return ["handle": keep(lease), "lease": lease.id, "ttl_ms": milliseconds(lease.ttl)]
        case "lock":
            let label = with.label ?? ""
            let lock =
                if with.now == true {
                    try await client.lockNow(
                        name, permits: with.permits ?? 1, label: label, ttl: with.ttl, timeout: timeout)
                } else if let permits = with.permits {
                    try await client.semaphore(name, permits: permits, label: label, ttl: with.ttl, timeout: timeout)
                } else {
                    try await client.lock(name, label: label, ttl: with.ttl, timeout: timeout)
                }
            return held(keep(lock), lock.token, lock.lease)
        case "campaign":
            let leads = try await client.election(name).campaign(value, ttl: with.ttl, timeout: timeout)
            return held(keep(leads), leads.token, leads.lease)
        case "once":
            let result = try await client.once(
                text(name), scheduled: Date(timeIntervalSince1970: (with.scheduledMs ?? 0) / 1000),
                label: with.label ?? "", overlap: with.overlap ?? false, takeover: with.takeover ?? false,
                ttl: with.ttl, timeout: timeout)
            switch result {
            case .won(let run) where with.block == true:
                let (lock, block): (Lock, Block) = try await Block.enter { body in
                    try await run.execute { try await body(run.lock) }
                }
                return ["handle": keep(block), "lease": lock.lease, "run": answer(run.record, nil)]
            case .won(let run): return ["handle": keep(run), "lease": run.lock.lease, "run": answer(run.record, nil)]
            case .skipped(let reason, let last): return ["handle": 0, "lease": 0, "run": answer(last, reason)]
            }
        case "lead":
            return try await lead(with, client)
        case "leader":
            let leader = try await client.election(name).leader(timeout: timeout)
            return [
                "present": leader != nil, "value": text(leader?.value ?? Data()), "epoch": leader?.token.epoch ?? 0,
                "revision": leader?.token.revision ?? 0,
            ]
        default:
            break
        }
        let found = find(with.handle ?? 0)
        let block = found as? Block
        let run = found as? JobRun
        switch (line.do, run?.lock ?? block?.hold ?? found) {
        case ("finish", _) where with.block == true || block != nil:
            let work: Block.Step = { if with.failed == true { throw Unknown(what: with.error ?? "") } }
            do {
                try await run?.execute(work)
                try await block?.leave(with: work)
            } catch is Unknown {}
        case ("finish", _): try await run?.finish(error: with.failed == true ? with.error : nil)
        case ("release", _) where block != nil: try await block?.leave()
        case ("stopped", _) where block != nil: try await block?.stopped()
        case ("state", let lease as KeptLease): return answer(lease.state, lease.isAlive)
        case ("state", let lock as Lock): return answer(lock.state, lock.isHeld)
        case ("state", let leads as Leadership): return answer(leads.state, leads.isLeader)
        case ("next", let watch as Watch):
            guard let update = try await watch.makeAsyncIterator().next() else { throw Unknown(what: "end of a watch") }
            return ["revision": update.revision, "events": update.events.map(answer)]
        case ("proclaim", let leads as Leadership): try await leads.proclaim(value, timeout: timeout)
        case ("lost", let lease as KeptLease): await lease.lost()
        case ("lost", let lock as Lock): await lock.lost()
        case ("lost", let leads as Leadership): await leads.lost()
        case ("release", let lease as KeptLease): try await lease.revoke(timeout: timeout)
        case ("release", let lock as Lock): try await lock.release(timeout: timeout)
        case ("release", let leads as Leadership): try await leads.resign(timeout: timeout)
        default: return try await discover(line, client)
        }
        return [:]
    }

    private func update(_ line: Line, _ client: Client) async throws -> [String: Any] {
        let with = line.with
        let (key, value) = (with.key?.data ?? Data(), with.value?.data ?? Data())
        var calls = 0
        do {
            let updated = try await client.update(key, ttl: with.ttl, timeout: line.timeout) { current in
                calls += 1
                if calls <= with.interfere ?? 0 {
                    try await client.put(key, "x")
                }
                switch with.work?.steps.first {
                case "append": return .put((current?.value ?? Data()) + value)
                case "delete": return .delete
                case "keep": return .keep
                default: throw Unknown(what: "planned failure")
                }
            }
            let keyValue = answer(updated.keyValue)
            return ["revision": updated.header.revision, "changed": updated.changed, "kv": keyValue, "calls": calls]
        } catch is Unknown {
            return ["revision": 0, "changed": false, "kv": NSNull(), "calls": calls]
        }
    }

    private func lead(_ with: Arguments, _ client: Client) async throws -> [String: Any] {
        let (key, value, work) = (with.key?.data ?? Data(), with.value?.data ?? Data(), with.work?.steps ?? [])
        var (terms, finished) = (0, false)
        do {
            let result = try await client.election(with.name?.data ?? Data()).keepLeading(value, ttl: with.ttl) {
                terms += 1
                try await client.put(key, "\(terms)", lease: $0.lease)
                switch work.prefix(terms).last {
                case "wait": try? await Task.sleep(for: .seconds(3600))
                case "fail": throw Unknown(what: "planned failure")
                default: break
                }
                return true
            }
            finished = result == true
        } catch is CancellationError {}
        return ["terms": terms, "finished": finished]
    }

    /// Makes a call for registrations and caches.
    private func discover(_ line: Line, _ client: Client) async throws -> [String: Any] {
        let (with, timeout) = (line.with, line.timeout)
        let (key, value) = (with.key?.data ?? Data(), with.value?.data ?? Data())
        switch (line.do, find(with.handle ?? 0)) {
        case ("register", _):
            return ["handle": keep(try await client.register(key, value, ttl: with.ttl, timeout: timeout))]
        case ("update", let registration as Registration): try await registration.update(value)
        case ("wait_registered", let registration as Registration):
            try await registration.waitRegistered(timeout: timeout)
        case ("registration_state", let registration as Registration):
            var state = registration.state
            if let until = with.until {
                state = await registration.states.first { "\($0)" == until } ?? .closed
            }
            return ["state": "\(state)", "code": Int(registration.error?.kind.rawValue ?? 0)]
        case ("release", let registration as Registration): try await registration.close(timeout: timeout)
        case ("cache", _) where with.lazy == true: return ["handle": keep(try await client.lazyCache(with.range))]
        case ("cache", _): return ["handle": keep(try await client.cache(with.range, timeout: timeout))]
        case ("cached", let cache as Cache):
            if with.wait == true {
                try await cache.waitLoaded(timeout: timeout)
            }
            let found = try with.key.map { key in try cache.get(key).map { [$0] } ?? [] } ?? cache.range()
            return ["kvs": found.map(answer), "loaded": cache.isLoaded]
        case ("watch_cache", let cache as Cache): return ["handle": keep(try await cache.watch().watch)]
        default: throw Unknown(what: "operation \(line.do)")
        }
        return [:]
    }
}

private func text(_ bytes: Data) -> String {
    String(String.UnicodeScalarView(bytes.map { Unicode.Scalar($0) }))
}

private func milliseconds(_ duration: Duration) -> Int64 {
    Int64(duration / .milliseconds(1))
}

private func held(_ handle: UInt64, _ token: FencingToken, _ lease: UInt64) -> [String: Any] {
    ["handle": handle, "epoch": token.epoch, "revision": token.revision, "lease": lease]
}

private func unixMs(_ date: Date?) -> Int64 {
    Int64(((date?.timeIntervalSince1970 ?? 0) * 1000).rounded())
}

private func claimant(_ claimant: LockClaimant) -> [String: Any] {
    [
        "key": text(claimant.key), "lease": claimant.lease ?? 0, "epoch": claimant.token.epoch,
        "revision": claimant.token.revision, "permits": claimant.permits, "description": claimant.description,
    ]
}

private func change(_ change: KeyChange) -> [String: Any] {
    [
        "key": text(change.key), "revision": change.revision, "kv": answer(change.keyValue),
        "previous": answer(change.previous), "time_ms": unixMs(change.time), "author": change.author ?? "",
        "expired": change.isExpired,
    ]
}

private func answer(_ begin: HistoryBegin) -> [String: Any] {
    ["revision": begin.revision, "time_ms": unixMs(begin.time)]
}

private func job(_ job: JobStatus) -> [String: Any] {
    let missed = job.missed.map { run -> [String: Any] in
        ["scheduled_ms": unixMs(run.scheduled), "reason": run.reason.rawValue]
    }
    return [
        "name": job.name, "run": answer(job.lastRun, nil), "last_success_ms": unixMs(job.lastSuccess), "missed": missed,
    ]
}

private func answer(_ swap: CompareAndSwapResponse) -> [String: Any] {
    ["revision": swap.header.revision, "succeeded": swap.succeeded, "current": answer(swap.current)]
}

private func answer(_ last: RunRecord, _ reason: SkipReason?) -> [String: Any] {
    [
        "skip_reason": reason?.rawValue ?? "", "scheduled_ms": unixMs(last.scheduled), "holder": last.holder,
        "revision": last.token.revision, "attempt": last.attempt, "started_ms": unixMs(last.started),
        "ended_ms": unixMs(last.ended), "status": last.status.rawValue, "error": last.error,
    ]
}

private func answer(_ state: HoldState, _ isHeld: Bool) -> [String: Any] {
    let name =
        switch state {
        case .held: "held"
        case .released: "released"
        case .lost(.expired): "expired"
        case .lost(.revoked): "revoked"
        case .lost(.keyDeleted): "key_deleted"
        case .lost(.permissionLost): "permission_lost"
        case .lost(.clientClosed): "client_closed"
        case .lost(.clusterRestored): "cluster_restored"
        }
    return ["state": name, "held": isHeld]
}

private func answer(_ keyValue: KeyValue?) -> Any {
    keyValue.map(answer) ?? NSNull()
}

private func answer(_ keyValue: KeyValue) -> Any {
    [
        "key": text(keyValue.key), "value": text(keyValue.value), "create_revision": keyValue.createRevision,
        "mod_revision": keyValue.modRevision, "version": keyValue.version, "lease": keyValue.lease ?? 0,
    ] as [String: Any]
}

private func answer(_ put: PutResponse) -> [String: Any] {
    ["revision": put.header.revision, "previous": answer(put.previous), "lease": put.lease ?? 0]
}

private func answer(_ deletion: DeleteResponse) -> [String: Any] {
    ["revision": deletion.header.revision, "deleted": deletion.deleted, "previous": deletion.previous.map(answer)]
}

private func answer(_ lease: Lease) -> [String: Any] {
    ["lease": lease.id, "ttl_ms": milliseconds(lease.ttl)]
}

private func answer(_ txn: TxnResponse) throws -> [String: Any] {
    let results = try txn.results.map { result -> [String: Any] in
        switch result {
        case .increment(let sum): ["increment": ["value": sum.value]]
        case .put(let put): ["put": answer(put).filter { $0.key != "revision" }]
        case .get(let get): ["get": ["kv": answer(get.keyValue)]]
        case .range(let range): ["range": ["kvs": try range.keyValues.map(answer)]]
        case .delete(let deletion): ["delete": answer(deletion).filter { $0.key != "revision" }]
        case .txn(let txn): ["txn": try answer(txn).filter { $0.key != "revision" }]
        }
    }
    return ["revision": txn.header.revision, "succeeded": txn.succeeded, "results": results]
}

private func answer(_ event: Watch.Event) -> [String: Any] {
    switch event {
    case .put(let keyValue, let previous):
        return ["kind": "put", "kv": answer(keyValue), "previous": answer(previous)]
    case .delete(let key, let revision, let previous):
        return ["kind": "delete", "kv": ["key": text(key), "mod_revision": revision], "previous": answer(previous)]
    }
}
