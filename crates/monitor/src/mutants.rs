//! Planted bugs of the monitor: each drops one rule, and a test has to notice.

weft_types::planted_bugs! {
    /// A monitor starts without the alarms that it had not delivered (design 5.14).
    ForgetAlarmsAtRestart,
    /// An alarm is dropped although its receiver takes no other either (design 5.14).
    DropAlarmInOutage,
    /// Nothing says that the hook cannot be run until an alarm is due (design 5.14).
    HideBrokenHook,
}
