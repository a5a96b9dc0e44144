//! The signals that `register` passes on to its command.
//!
//! Tokio does not tell who sent a signal. That matters at a terminal, where Ctrl-C reaches the command by itself, and
//! many servers take a second SIGINT for "exit at once".

use clap::ValueEnum;
use rustix::process::Signal;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use signal_hook::iterator::{Handle, SignalsInfo};
use tokio::sync::mpsc;

use super::{ListenError, is_ignored};

/// The signals that a terminal sends to its whole foreground process group.
const FROM_TERMINAL: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::WINCH];
/// At a terminal, these pause and continue the whole job. Elsewhere, gunicorn and others give them their own meaning.
const JOB_CONTROL: [Signal; 4] = [Signal::TSTP, Signal::CONT, Signal::TTIN, Signal::TTOU];

/// The signals that are always passed on.
#[derive(Clone, Copy, Debug, ValueEnum)]
#[value(rename_all = "UPPER")]
#[expect(missing_docs, reason = "doc comments would become help texts")]
pub enum SignalName {
    Hup,
    Int,
    Quit,
    Term,
    Usr1,
    Usr2,
    Alrm,
    Winch,
}

impl SignalName {
    fn signal(self) -> Signal {
        match self {
            Self::Hup => Signal::HUP,
            Self::Int => Signal::INT,
            Self::Quit => Signal::QUIT,
            Self::Term => Signal::TERM,
            Self::Usr1 => Signal::USR1,
            Self::Usr2 => Signal::USR2,
            Self::Alrm => Signal::ALARM,
            Self::Winch => Signal::WINCH,
        }
    }
}

/// A signal that this process has received.
#[derive(Clone, Copy, Debug)]
pub struct Received {
    /// The signal.
    pub signal: Signal,
    /// The command is expected to exit.
    pub stops: bool,
    /// The terminal has sent it to the command too.
    pub is_delivered: bool,
}

/// Receives the signals to pass on.
#[derive(Debug)]
pub struct Signals {
    received: mpsc::Receiver<Received>,
    handle: Handle,
    ignored: Vec<Signal>,
}

impl Signals {
    /// Leaves out the signals that are ignored, so that the command inherits that.
    pub fn listen(stop_signals: &[SignalName], at_terminal: bool) -> Result<Self, ListenError> {
        let named = SignalName::value_variants().iter().map(|name| name.signal());
        let (ignored, handled): (Vec<_>, Vec<_>) =
            named.chain(JOB_CONTROL.into_iter().filter(|_| !at_terminal)).partition(|signal| is_ignored(*signal));
        // A command that goes on ignoring a signal must stay registered.
        let stopping: Vec<_> =
            stop_signals.iter().map(|name| name.signal()).filter(|signal| !ignored.contains(signal)).collect();
        let mut source = SignalsInfo::<WithRawSiginfo>::new(handled.into_iter().map(Signal::as_raw))?;
        let handle = source.handle();
        let (sender, received) = mpsc::channel(1);
        std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
            for info in &mut source {
                let Some(signal) = Signal::from_named_raw(info.si_signo) else { continue };
                // Only on Linux does the code tell the kernel from `kill`. Elsewhere, a repeated Ctrl-C does less harm
                // than a lost `kill`, which would leave the command running unregistered.
                let is_from_kernel = cfg!(target_os = "linux") && info.si_code > 0;
                let is_delivered = at_terminal && is_from_kernel && FROM_TERMINAL.contains(&signal);
                if sender.blocking_send(Received { signal, stops: stopping.contains(&signal), is_delivered }).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { received, handle, ignored })
    }

    /// To be called once the command has started: gunicorn reloads on SIGHUP even under `nohup`.
    pub fn include_ignored(&self) -> Result<(), ListenError> {
        Ok(self.ignored.iter().try_for_each(|signal| self.handle.add_signal(signal.as_raw()))?)
    }

    /// Dropping the future loses no signal.
    pub async fn next(&mut self) -> Option<Received> {
        self.received.recv().await
    }
}
