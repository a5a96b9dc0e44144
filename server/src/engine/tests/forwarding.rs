//! The permissions of a forwarded request.

use d_engine_proto::v1::forwarded_answer::Answer;
use d_engine_proto::v1::forwarded_call::Call;
use prost::Message;

use super::behind::enable_authentication;
use super::*;
use crate::state_machine::kv::Principal;

#[tokio::test(flavor = "multi_thread")]
async fn only_a_disk_report_is_served_without_a_caller() {
    let cluster = Cluster::start(2).await;
    let (leader, followers) = cluster.roles().await;
    enable_authentication(leader).await;
    let forward = async |call, Principal(author), names_caller| {
        let call = v1::ForwardedCall { call: Some(call), author, names_caller, ..Default::default() };
        let answer = followers[0].engine.consensus().forward(call.encode_to_vec().into(), TEST_TIMEOUT).await;
        match v1::ForwardedAnswer::decode(answer.unwrap()).unwrap().answer.unwrap() {
            Answer::Error(error) => Err(ErrorCode::from_number(error.detail.unwrap().code).unwrap()),
            answer => Ok(answer),
        }
    };
    let lease = leader.grant(LONG_MS).await.get();
    let renewal = Call::Renewals(v1::LeaseRenewals { leases: vec![lease], kept: true });
    let placement = v1::MemberPlacement { id: 3, peer_address: "127.0.0.1:1".into(), is_new: true, promotable: false };
    for call in [renewal.clone(), Call::Placement(placement)] {
        assert_eq!(forward(call.clone(), Principal::TRUSTED, false).await, Err(ErrorCode::Unsupported));
        assert_eq!(forward(call, Principal::ANONYMOUS, true).await, Err(ErrorCode::Unauthenticated));
    }
    assert!(matches!(forward(renewal, Principal::TRUSTED, true).await, Ok(Answer::Renewed(_))));
    let report = Call::DiskReport(v1::DiskReport::default());
    assert!(matches!(forward(report, Principal::ANONYMOUS, false).await, Ok(Answer::FullDisks(_))));
}
