//! One conformance suite for the engine and the native runtime, and the tests of what only the native runtime does.

mod commands;
mod contracts;
mod disk;
mod environment;
mod firewall;
mod images;
mod init;
mod isolation;
mod leftovers;
mod lifecycle;
mod own_domain;
mod private_names;
mod probe;
mod proxy;
mod ready_made;
mod selection;
mod sleep;
pub(crate) mod support;
mod user_namespaces;
mod volume_releases;
mod volumes;

/// Runs each case once for each runtime. On the engine, the second list runs only with the long tests.
macro_rules! conformance {
    ({ $($always:tt)+ } { $($repeated:tt)+ }) => {
        conformance!(native, "native": $($always)+ $($repeated)+);
        conformance!(engine, "engine": $($always)+);
        conformance!(repeat_engine, "engine": $($repeated)+);
    };
    ($name:ident, $runtime:literal: $($module:ident::$case:ident,)+) => {
        mod $name {
            $(
                #[tokio::test(flavor = "multi_thread")]
                async fn $case() {
                    let host = super::support::Host::start($runtime).await;
                    Box::pin(super::$module::$case(&host)).await;
                }
            )+
        }
    };
}

conformance! {
    {
        contracts::all_contracts_answer,
        contracts::commands_get_input_and_a_terminal,
        disk::container_over_its_limit_is_stopped,
        isolation::kernel_and_devices_are_out_of_reach,
    }
    {
        commands::program_as_pid_1_is_checked_entered_and_adopted,
        contracts::failed_starts_name_their_cause,
        environment::defaults_are_those_of_a_linux_system,
        environment::image_sets_volumes_and_modes,
        environment::image_sets_user_directory_and_command,
        environment::lambda_image_keeps_its_variables,
        environment::read_only_root_keeps_tmp_volumes_and_secrets,
        isolation::limits_hold,
        isolation::network_reaches_only_node_and_other_machines,
        isolation::program_with_file_capability_starts,
        lifecycle::stop_signal_arrives_and_output_is_logged,
        lifecycle::restarted_node_adopts_instances,
        lifecycle::frozen_instance_thaws_and_stops,
        volumes::instance_outlives_restarts_and_stops_at_ctrl_c,
        volumes::image_volume_does_not_hide_a_volume,
    }
}
