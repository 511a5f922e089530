mod v0_1_0 { include!("0.1.0/examples.rs"); }
mod v0_2_0 { include!("0.2.0/examples.rs"); }
mod v0_3_0 { include!("0.3.0/examples.rs"); }
mod v0_4_0 { include!("0.4.0/examples.rs"); }
mod v0_5_0 { include!("0.5.0/examples.rs"); }
